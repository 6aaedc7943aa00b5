# Values that Bitnami's chart for etcd also has keep their names and meanings. values.schema.json refuses all that are not here,
# except for a few that charts set for that one. A key without a value means its default, or is refused.

# 1, 3 or 5. Change it with `helm upgrade`, never with `kubectl scale`.
replicaCount: 3

# A repository named `etcd` or a tag 3.x, as charts set them for Bitnami's, stands for the default.
image:
  registry: ""
  repository: localhost/bramble
  # Default: the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

auth:
  rbac:
    # Gives a new store the user root. The chart generates no password, so set one of rootPassword and existingSecret. Without
    # either, `helm upgrade` keeps the password in the release's own Secret.
    create: true
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # `create` is refused for a store that is in use. Once you have enabled its authentication, set this together with `create`.
    enabledByHand: false
  # Each Secret has a certificate for *.NAME-headless.NAMESPACE.svc.cluster.local, for servers and for clients. That for
  # clients should also name the Service.
  client:
    secureTransport: false
    existingSecret: ""
    # Clients need a certificate from the Secret's CA.
    enableAuthentication: false
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt
  # With TLS, members always verify each other.
  peer:
    # `auto` gives TLS to a new store with a password or client certificates, and leaves an existing store as it is.
    secureTransport: auto
    # Default: a certificate that the pods derive from the Secret NAME-peers.
    existingSecret: ""
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt

backups:
  # s3://BUCKET/PATH, gs://, azblob://, webdavs://HOST/PATH, or file:///PATH in a volume that all pods share.
  url: ""
  # Its keys become variables: BRAMBLE_BACKUP_PASSPHRASE, the storage's credentials, and perhaps BRAMBLE_BACKUP_PING.
  existingSecret: ""
  schedule: "@hourly"
  keep: last=24,daily=7,weekly=4,monthly=6
  checkEvery: 7d
  # `passphrase`, age public keys, or `none`.
  encryptTo: passphrase
  # What new volumes do if the URL has backups: `refuse` to start, or begin a `new` store. The log of a pod that
  # refuses has a command that begins one only once.
  ifBlank: refuse
  # Restores the newest backup into each empty volume.
  restore: false

# After most volumes were lost: the pod that continues alone with its data.
recoverFrom: ""

# When an upgrade runs the hook that adds and removes members: if the number has `changed`, or `always`. Tools that use
# `helm template` cannot see a change, so set `always` for the upgrade that scales.
scalingHook: changed

autoCompactionMode: ""
autoCompactionRetention: ""
logLevel: info
# Further settings of the member, such as ETCD_QUOTA_BACKEND_BYTES.
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []

# The member reads its memory limit, and keeps within three quarters of it.
resources:
  requests:
    cpu: 100m
    memory: 128Mi
  limits:
    memory: 512Mi

persistence:
  enabled: true
  # "-" selects volumes without a class.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 8Gi
  annotations: {}
  labels: {}
  selector: {}

# As in a StatefulSet. `Delete` removes the data with the release, or with a member.
persistentVolumeClaimRetentionPolicy:
  enabled: false
  whenDeleted: Retain
  whenScaled: Retain

# The user is that of Bitnami's image, whose volumes then need no new owner. On OpenShift, the user and the groups are left out;
# global.compatibility.openshift.adaptSecurityContext is `auto`, `force` or `disabled`.
podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  enabled: true
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]

# Runs `chown` as root before the member starts, for hostPath volumes, which ignore fsGroup.
volumePermissions:
  enabled: false
  image:
    registry: ""
    repository: busybox
    tag: "1.37"
    pullSecrets: []

livenessProbe:
  enabled: true
  periodSeconds: 20
  timeoutSeconds: 10
  failureThreshold: 6
readinessProbe:
  enabled: true
  periodSeconds: 5
  timeoutSeconds: 10
  failureThreshold: 3

# `soft`, `hard` or "". `affinity` replaces it.
podAntiAffinityPreset: soft
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

# Allows one member at a time to be evicted.
pdb:
  create: true

# Keeps port 2380 among the members, and allows all else. Policies add up, so `auto` creates none where another one restricts
# the pods.
networkPolicy:
  enabled: auto

service:
  type: ClusterIP
  # Or ports.client.
  port: 2379
  annotations: {}
  nodePorts:
    # Or client.
    clientPort: ""

# Both need the custom resources of the Prometheus operator.
metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
  prometheusRule:
    enabled: false
    additionalLabels: {}
