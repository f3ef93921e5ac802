{{- /* Validation that the schema cannot express. Renders nothing. */}}
{{- if lt (int .Values.nodes) (int .Values.replicas) }}
{{- fail (printf "nodes (%d) is less than replicas (%d): each replica needs its own node. For a trial, use --set nodes=1,controllers=1,replicas=1" (int .Values.nodes) (int .Values.replicas)) }}
{{- end }}
{{- if gt (len (include "flotilla.name" .)) 40 }}
{{- fail (printf "the name `%s` is longer than 40 characters, too long for pod names; set a shorter fullnameOverride" (include "flotilla.name" .)) }}
{{- end }}
{{- if and (include "flotilla.tlsOnly" .) (not (include "flotilla.tlsSecret" .)) }}
{{- fail "tls.mode: enforcing needs a certificate that the chart's jobs can verify; set tls.secret or tls.issuer.name" }}
{{- end }}
{{- if and (include "flotilla.auth" .) (not (and (include "flotilla.keySecret" .) (include "flotilla.userSecret" .))) }}
{{- fail "auth.enabled needs auth.keySecret and auth.userSecret; without them no user can authenticate" }}
{{- end }}
{{- if and .Values.secure (eq (include "flotilla.tls" (list . "" "mode")) "disabled") }}
{{- fail "secure: true enforces TLS, but tls.mode is disabled; remove one of them" }}
{{- end }}
{{- if and .Values.users (not (include "flotilla.keySecret" .)) }}
{{- fail "users need a key that encrypts their passwords; set secure=true or auth.keySecret" }}
{{- end }}
{{- range .Values.users }}
{{- if or (hasKey . "password") (hasKey . "password_file") (hasKey . "password_env") }}
{{- fail (printf "user %s: put the password into a Secret, and name it with passwordSecret: { name: SECRET, key: password }" .name) }}
{{- end }}
{{- end }}
{{- $restore := include "flotilla.restore" . | fromJson }}
{{- if and $restore.cluster_id $restore.nodes }}
{{- fail "restore.clusterId restores a backup, while restore.fromNodes and restore.nodes rebuild the controllers; set only one" }}
{{- end }}
{{- with .Values.storage }}
{{- $url := .url | default "" }}
{{- if and (not $url) (or ($.Values.backup).enabled $restore.cluster_id) }}
{{- fail "backup.enabled and restore.clusterId need storage.url" }}
{{- end }}
{{- if ne (hasPrefix "file:" $url) (not (empty .volume)) }}
{{- fail "a file:// URL in storage.url and storage.volume need each other; the volume must be shared by all pods, such as a ReadWriteMany claim" }}
{{- end }}
{{- if and (hasPrefix "s3:" $url) (ne (.credentials | default "") "role") (not .secret) }}
{{- fail "an s3:// URL in storage.url needs storage.secret, a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or storage.credentials=role" }}
{{- end }}
{{- end }}
{{- with .Values.external }}
{{- if and (ne .type "none") (not .host) }}
{{- fail (printf "external.type: %s needs external.host, the address advertised to clients" .type) }}
{{- end }}
{{- if and (eq .type "LoadBalancer") (not (contains "$(POD_NAME)" .host)) }}
{{- fail "external.type: LoadBalancer creates one load balancer per node, so external.host needs $(POD_NAME), such as $(POD_NAME).mq.example.com" }}
{{- end }}
{{- if and (eq .type "NodePort") (gt (int $.Values.nodes) 10) }}
{{- fail "external.type: NodePort supports at most 10 nodes; use LoadBalancer" }}
{{- end }}
{{- end }}
{{- with include "flotilla.controllersBefore" . }}
{{- if and (ne (int .) (int $.Values.controllers)) (regexMatch "^v?0\\.[1-4]\\." (toString $.Values.image.tag)) }}
{{- fail (printf "images before 0.5.0 cannot change the number of controllers; set controllers=%s until the upgrade to a newer one is finished" .) }}
{{- end }}
{{- end }}
{{- /* Kubernetes rejects a changed volume claim template, but only after the jobs have run, and without saying what to do. */}}
{{- range $component := list "controller" "node" }}
{{- $name := printf "%s-%s" (include "flotilla.name" $) $component }}
{{- $wanted := (index $.Values $component).volume }}
{{- range dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) }}
{{- if eq .metadata.name "data" }}
{{- $orphan := printf "run `kubectl delete statefulset %s --namespace %s --cascade=orphan`, which keeps its pods, and upgrade with only this change" $name $.Release.Namespace }}
{{- $size := toString .spec.resources.requests.storage }}
{{- if ne (include "flotilla.bytes" $size) (include "flotilla.bytes" $wanted.size) }}
{{- fail (printf "%[1]s.volume.size changes from %[2]s to %[3]s, but a StatefulSet's volume size is immutable. To keep it, add --set %[1]s.volume.size=%[2]s. To enlarge it, resize the claims data-%[4]s-*, %[5]s" $component $size $wanted.size $name $orphan) }}
{{- end }}
{{- /* Without a value, an admission webhook may have chosen the class. */}}
{{- $class := .spec.storageClassName | default "" }}
{{- if and $wanted.storageClass (ne $class $wanted.storageClass) }}
{{- fail (printf "%s.volume.storageClass changes from %q to %q, but a StatefulSet's storage class is immutable. Keep the old value or, to change it for new volumes, %s" $component $class $wanted.storageClass $orphan) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
