{{/*
The chart generates no password: a tool that renders it for each sync would replace the only copy, while the store keeps the first.
*/}}

{{/* The password in the release's own Secret. Empty if there is none, or if the chart cannot see the cluster. */}}
{{- define "bramble.presentPassword" -}}
{{- dig "data" "etcd-root-password" "" (lookup "v1" "Secret" .Release.Namespace (include "bramble.fullname" .)) | b64dec -}}
{{- end -}}

{{/* The password for the release's own Secret. Where this is empty, checks.yaml refuses a release that needs one. */}}
{{- define "bramble.password" -}}
{{- if and (include "bramble.hasPassword" .) (not .Values.auth.rbac.existingSecret) -}}
{{- default (include "bramble.presentPassword" .) .Values.auth.rbac.rootPassword -}}
{{- end -}}
{{- end -}}
