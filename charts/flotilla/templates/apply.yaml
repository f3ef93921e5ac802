{{- /*
Applies the declared topics, consumer groups and users with `flotilla cluster apply`. A rollback does not run the job: with
`apply.prune` it would delete the topics that were declared since.
*/}}
{{- $name := printf "%s-apply" (include "flotilla.name" .) }}
{{- $access := include "flotilla.access" . | fromJson }}
{{- $users := deepCopy (.Values.users | default list) }}
{{- with include "flotilla.metricsUser" . }}
{{- $rule := dict "resource" "Cluster:*" "actions" (list "Get") "decision" "allow" }}
{{- $users = append $users (dict "name" . "super" false "passwordSecret" (dict "name" (include "flotilla.metricsSecret" $)) "rules" (list $rule)) }}
{{- end }}
{{- range $index, $user := $users }}
{{- with $user.passwordSecret | default $user.password_secret }}
{{- /* Optional, so that a missing Secret fails the command, whose error names this variable, instead of blocking the pod. */}}
{{- $reference := dict "name" .name "key" (.key | default "password") "optional" true }}
{{- $variable := printf "SECRET_%s_KEY_%s_%d" .name $reference.key $index | replace "-" "_" | replace "." "_" }}
{{- $_ := set $access "environment" (append $access.environment (dict "name" $variable "valueFrom" (dict "secretKeyRef" $reference))) }}
{{- $_ := set (unset (unset $user "passwordSecret") "password_secret") "password_env" $variable }}
{{- end }}
{{- end }}

{{- $topics := .Values.topics | default list }}
{{- $audit := (.Values.audit).topic }}
{{- range $topics }}
{{- if eq .name (toString $audit) }}{{ $audit = "" }}{{ end }}
{{- end }}
{{- if and $topics $audit (.Values.apply).prune }}
{{- $topics = append $topics (dict "name" $audit) }}
{{- end }}

{{- /* `--prune` leaves alone a list that the file omits. So empty lists are omitted, and Prometheus's user does not start one. */}}
{{- $lists := dict "topics" $topics "consumer_groups" (concat (.Values.consumerGroups | default list) (.Values.consumer_groups | default list)) }}
{{- $files := dict }}
{{- if .Values.users }}
{{- $_ := set $lists "users" $users }}
{{- else if $users }}
{{- $_ := set $files "metrics" (dict "users" $users) }}
{{- end }}
{{- range $key, $items := $lists }}
{{- if $items }}
{{- $_ := set $files "cluster" (set ($files.cluster | default dict) $key $items) }}
{{- end }}
{{- end }}

{{- if $files }}
{{- if include "flotilla.oldImage" . }}
{{- fail "topics, consumerGroups and users need an image of release 0.3.0 or newer" }}
{{- end }}
{{- $commands := dict }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "apply") | nindent 4 }}
data:
  {{- range $file, $content := $files }}
  {{ $file }}.yaml: |
    {{- toYaml $content | nindent 4 }}
  {{- /* Unless Helm is given `--wait`, it starts the job before the pods. */}}
  {{- $arguments := list "admin" "apply" "-f" (printf "/etc/flotilla/%s.yaml" $file) "--wait" "3m" }}
  {{- $_ := set $commands $file (and (eq $file "cluster") ($.Values.apply).prune | empty | ternary $arguments (append $arguments "--prune")) }}
  {{- end }}
{{- $_ := set $access "mounts" (append $access.mounts (dict "name" "declared" "mountPath" "/etc/flotilla" "readOnly" true)) }}
{{- $_ := set $access "volumes" (append $access.volumes (dict "name" "declared" "configMap" (dict "name" $name))) }}
{{- $job := dict "name" "apply" "component" "apply" "hooks" "post-install,post-upgrade" "weight" "1" "commands" $commands "access" (toJson $access) }}
---
{{ include "flotilla.job" (list . $job) }}
{{- end }}
