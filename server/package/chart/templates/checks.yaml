{{- /* Refuses values that contradict each other or the running release. The schema checks each value by itself. */ -}}
{{- $name := include "bramble.fullname" . }}
{{- $auth := .Values.auth }}
{{- $hasPassword := include "bramble.hasPassword" . }}

{{- if gt (len $name) 52 }}
{{- fail (printf "Kubernetes allows 52 characters in the name of a StatefulSet, and %s has more; set fullnameOverride" $name) }}
{{- end }}
{{- if and .Values.image.digest (include "bramble.namesEtcdImage" .) }}
{{- fail "image.digest pins an image of etcd, which this chart cannot run; remove it, or set image.repository and image.tag to Bramble's" }}
{{- end }}
{{- if not (has (toString .Values.service.port) (list "2379" (include "bramble.servicePort" .))) }}
{{- fail "service.port and service.ports.client differ; set only the second" }}
{{- end }}

{{- if not $hasPassword }}
{{- range $key := list "rootPassword" "existingSecret" }}
{{- if get $auth.rbac $key }}
{{- fail (printf "auth.rbac.%s has no effect unless auth.rbac.create is true" $key) }}
{{- end }}
{{- end }}
{{- if eq (toString $auth.rbac.allowNoneAuthentication) "false" }}
{{- fail "auth.rbac.allowNoneAuthentication is false, but there is no password; set auth.rbac.create to true" }}
{{- end }}
{{- end }}
{{- if and $auth.rbac.rootPassword $auth.rbac.existingSecret }}
{{- fail "set only one of auth.rbac.rootPassword and auth.rbac.existingSecret" }}
{{- end }}

{{- if and $auth.client.secureTransport (not $auth.client.existingSecret) }}
{{- fail "auth.client.secureTransport needs the certificate's Secret in auth.client.existingSecret" }}
{{- end }}
{{- range $side, $hasTls := dict "client" $auth.client.secureTransport "peer" (include "bramble.hasPeerTls" .) }}
{{- $tls := get $auth $side }}
{{- if and (not $hasTls) (or $tls.existingSecret $tls.enableAuthentication) }}
{{- fail (printf "auth.%s has settings for TLS, but auth.%s.secureTransport is not true" $side $side) }}
{{- end }}
{{- if and $hasTls $tls.existingSecret (not $tls.caFilename) (or $tls.enableAuthentication (eq $side "peer")) }}
{{- fail (printf "auth.%s.caFilename must name the CA that verifies the other side" $side) }}
{{- end }}
{{- if and (default dict (get $.Values $side)).secureTransport (not $hasTls) }}
{{- fail (printf "%s.secureTransport does not turn TLS on; set auth.%s.secureTransport" $side $side) }}
{{- end }}
{{- end }}
{{- if and ($auth.tls).enabled (not $auth.client.secureTransport) }}
{{- fail "auth.tls.enabled turns TLS on only in the client; set auth.client.secureTransport too" }}
{{- end }}

{{- with .Values.backups }}
{{- if and (not .url) (or .restore .existingSecret) }}
{{- fail "backups.restore and backups.existingSecret need backups.url" }}
{{- end }}
{{- if and .url (eq .encryptTo "passphrase") (not .existingSecret) }}
{{- fail "backups.existingSecret must name a Secret with the key BRAMBLE_BACKUP_PASSPHRASE, or set backups.encryptTo" }}
{{- end }}
{{- /* The URL is in the StatefulSet, which is no Secret. A password may contain any character, so only a port is none. */}}
{{- $url := .url | default "" }}
{{- if regexMatch `[,;|\s]([\w.@-]+:)?/` $url }}
{{- fail "backups.url is a list, but backups go to one destination; name only one" }}
{{- end }}
{{- if and (regexMatch `^\w+://[^/?#\[]*:.*@` $url) (not (regexMatch `^webdavs?://[^/?#:]*:\d+[/?#]` $url)) }}
{{- fail "backups.url has a password; put the storage's credentials into the Secret that backups.existingSecret names" }}
{{- end }}
{{- range regexFind `\?.*` $url | trimPrefix "?" | splitList "&" | compact }}
{{- if not (regexMatch `^(region|cacert|history)=|^endpoint=[^@?]*$` .) }}
{{- fail "backups.url takes only the options endpoint, region, cacert and history, without credentials; put those into the Secret that backups.existingSecret names" }}
{{- end }}
{{- end }}
{{- if hasPrefix "file://" $url }}
{{- $folder := printf "%s/" (trimPrefix "file://" .url) }}
{{- $isMounted := false }}
{{- range $.Values.extraVolumeMounts }}
{{- $isMounted = or $isMounted (hasPrefix (printf "%s/" (trimSuffix "/" .mountPath)) $folder) }}
{{- end }}
{{- if not $isMounted }}
{{- fail "backups.url names a folder that would be lost with the pod or its data: mount a shared volume there, with extraVolumeMounts" }}
{{- end }}
{{- end }}
{{- if and .restore $.Values.recoverFrom }}
{{- fail "set only one of backups.restore and recoverFrom" }}
{{- end }}
{{- end }}
{{- with .Values.recoverFrom }}
{{- if not (contains (printf ",%s=" .) (printf ",%s" (include "bramble.members" $))) }}
{{- fail (printf "recoverFrom must be the name of a pod, such as %s-0" $name) }}
{{- end }}
{{- end }}

{{- /* These would reach every pod: each would found a cluster of its own, or none could found one. */}}
{{- $reserved := list "ETCD_FORCE_NEW_CLUSTER" "ETCD_INITIAL_CLUSTER_STATE" }}
{{- range include "bramble.memberVariables" . | fromYamlArray }}
{{- $reserved = append $reserved .name }}
{{- end }}
{{- range .Values.extraEnvVars }}
{{- if has .name $reserved }}
{{- fail (printf "extraEnvVars must not set %s, which the chart's own values control" .name) }}
{{- end }}
{{- end }}

{{- $running := (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" $name)).data }}
{{- $replicas := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) | int }}
{{- if and $replicas (not $running) (ne $replicas (int .Values.replicaCount)) }}
{{- fail (printf "the other chart runs %d members; move them with replicaCount=%d, and scale afterwards" $replicas $replicas) }}
{{- end }}

{{- /* A root password enables authentication in any store, so its clients need a login first. */}}
{{- if and $running $hasPassword (not $running.hasPassword) (not $auth.rbac.enabledByHand) }}
{{- fail "auth.rbac.create would lock out the clients of a store that is in use. Add the user root with this password, enable authentication, and set auth.rbac.enabledByHand to true" }}
{{- end }}

{{- /* Parent charts set `enabled` to false, so an owner who has chosen a password need not change that. */}}
{{- $wantsPassword := or $auth.rbac.rootPassword $auth.rbac.existingSecret $auth.rbac.enabledByHand }}
{{- if and (eq (toString $auth.rbac.enabled) "false") $auth.rbac.create (not $wantsPassword) }}
{{- fail "auth.rbac.enabled is false, but auth.rbac.create is true; set both to false for no password, or both to true" }}
{{- end }}

{{- if and $hasPassword (not $auth.rbac.existingSecret) (not (include "bramble.password" .)) }}
{{- $kubectl := printf "kubectl --namespace %s" .Release.Namespace }}
{{- $create := printf "printf %%s \"$(openssl rand -hex 24)\" | %s create secret generic %s-root --from-file=etcd-root-password=/dev/stdin" $kubectl $name }}
{{- $keep := printf "%s annotate secret %s argocd.argoproj.io/sync-options=Prune=false" $kubectl $name }}
{{- fail (printf "the store needs a root password, and the chart generates none. If the release has its password in the Secret %s, run `%s`, and set auth.rbac.existingSecret=%s. For a new store, set auth.rbac.rootPassword, or run `%s` and set auth.rbac.existingSecret=%s-root" $name $keep $name $create $name) }}
{{- end }}
