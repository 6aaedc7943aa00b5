{{- with $password := include "bramble.password" . }}
{{- $name := include "bramble.fullname" $ }}
{{- $present := include "bramble.presentPassword" $ }}
{{- if and $present (ne $password $present) }}
{{- fail (printf "auth.rbac.rootPassword cannot change the password of a store. Change it with `bramblectl user passwd root`, and then in the Secret %s" $name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "bramble.labels" $ | nindent 4 }}
  annotations:
    # The volumes and the backups outlast the release, and need this password.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false
data:
  etcd-root-password: {{ b64enc $password | quote }}
{{- end }}
