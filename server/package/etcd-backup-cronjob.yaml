# Hourly, encrypted backups of kubeadm's etcd: see server/docs/containers.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: etcd-backup
  namespace: kube-system
spec:
  schedule: "@hourly"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A run that hangs must not block the next.
      activeDeadlineSeconds: 3000
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          hostNetwork: true
          dnsPolicy: ClusterFirstWithHostNet
          nodeSelector:
            node-role.kubernetes.io/control-plane: ""
          tolerations:
            - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
          containers:
            - name: save
              image: localhost/bramble:0.3.0
              imagePullPolicy: Never
              command: [bramblectl, snapshot, save, $(BACKUP_URL), --encrypt-to=passphrase, "--keep=last=24,daily=7,weekly=4"]
              envFrom:
                - secretRef: {name: etcd-backup}
              env:
                - {name: XDG_STATE_HOME, value: /state}
              securityContext:
                # Only root can read the client's key.
                runAsUser: 0
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                # The key of the CA stays outside.
                - {name: pki, mountPath: /etc/kubernetes/pki/etcd/ca.crt, subPath: ca.crt, readOnly: true}
                - {name: pki, mountPath: /etc/kubernetes/pki/etcd/healthcheck-client.crt, subPath: healthcheck-client.crt, readOnly: true}
                - {name: pki, mountPath: /etc/kubernetes/pki/etcd/healthcheck-client.key, subPath: healthcheck-client.key, readOnly: true}
                - {name: state, mountPath: /state, readOnly: true}
                - {name: scratch, mountPath: /tmp}
              workingDir: /tmp
          volumes:
            - {name: pki, hostPath: {path: /etc/kubernetes/pki/etcd, type: Directory}}
            - {name: state, secret: {secretName: etcd-backup-piece-key}}
            - {name: scratch, emptyDir: {}}
