{{- /*
The hook needs a quorum, so it runs only where the members may differ from the list: otherwise it would block the upgrade
that repairs a cluster. It also adds members before their pods exist, because those are not ready until then, and
`helm upgrade --wait` would never reach a later hook.
*/}}
{{- $name := include "bramble.fullname" . }}
{{- $members := include "bramble.members" . }}
{{- $running := (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" $name)).data }}
{{- $hasChanged := and $running (or (ne $running.members $members) $running.recoverFrom) }}
{{- $runsAtUpgrade := or $hasChanged (eq .Values.scalingHook "always") }}
{{- if not .Values.recoverFrom }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-members
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "bramble.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if $runsAtUpgrade }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        # The Services must not select this pod.
        app.kubernetes.io/name: bramble-members
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      {{- include "bramble.podSettings" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: members
          {{- include "bramble.container" . | nindent 10 }}
          command: [bramblectl, member, set, $(ETCD_INITIAL_CLUSTER), --wait=2m]
          env:
            - {name: ETCD_INITIAL_CLUSTER, value: {{ quote $members }}}
            - {name: ETCDCTL_ENDPOINTS, value: {{ include "bramble.endpoints" . | quote }}}
            - {name: ETCDCTL_DIAL_TIMEOUT, value: 10s}
            - {name: ETCDCTL_COMMAND_TIMEOUT, value: 20s}
            {{- include "bramble.accessVariables" . | trim | nindent 12 }}
      {{- if .Values.auth.client.secureTransport }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/bramble/client, readOnly: true}
      volumes:
        - name: client-tls
          secret: {{- include "bramble.certificates" .Values.auth.client | nindent 12 }}
      {{- end }}
{{- end }}
