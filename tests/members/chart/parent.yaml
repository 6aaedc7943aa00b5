# What parent charts take from their dependency.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-parent
data:
  secret: {{ template "common.names.fullname" .Subcharts.etcd }}
  domain: {{ .Values.etcd.clusterDomain }}:{{ .Values.etcd.service.port }}
