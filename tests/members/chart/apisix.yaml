# The kinds of values that APISIX's chart passes to its dependency `etcd`, with authentication turned on.
etcd:
  enabled: true
  replicaCount: 3
  prefix: /apisix
  timeout: 30
  image: {registry: docker.io, repository: bitnamilegacy/etcd, tag: latest}
  service: {port: 2379}
  containerSecurityContext: {enabled: false}
  autoCompactionMode: periodic
  autoCompactionRetention: 1h
  auth:
    rbac: {create: true, rootPassword: plum}
    tls: {enabled: false, existingSecret: "", verify: true}
global: {imagePullSecrets: []}
