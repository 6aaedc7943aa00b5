etcd:
  replicaCount: 5
  image: {registry: registry.example, pullSecrets: [registry]}
  service: {type: NodePort, nodePorts: {clientPort: 31379}}
  autoCompactionMode: revision
  autoCompactionRetention: 1000000
  auth:
    rbac: {existingSecret: password}
    client: {secureTransport: true, existingSecret: clients, enableAuthentication: true}
    peer: {secureTransport: true, existingSecret: peers}
  backups: {url: "s3://bucket/path", existingSecret: backups, restore: true}
  metrics:
    serviceMonitor: {enabled: true, additionalLabels: {release: prometheus}}
    prometheusRule: {enabled: true}
