apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.name" . }}-controller
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "controller") | nindent 4 }}
data:
  controller.toml: |
    {{- /* Only empty controllers read `restore`. It is excluded from the configuration checksum, so that it restarts nothing. */}}
    {{- print (include "flotilla.controllerConfiguration" .) (include "flotilla.restoreConfiguration" .) | nindent 4 }}
{{- define "flotilla.controllerConfiguration" -}}
# The pod's name and address come from its environment.
data = "/var/lib/flotilla/controller"
listen = "0.0.0.0"
cluster = {{ include "flotilla.cluster" . | quote }}
{{- $peers := list }}
{{- range include "flotilla.controllers" . | fromJsonArray }}
{{- $peers = append $peers (printf "%s=%s" (splitList "." . | first) .) }}
{{- end }}
peers = {{ toJson $peers }}
{{- include "flotilla.tlsConfiguration" . }}
{{- include "flotilla.authConfiguration" . }}
{{- include "flotilla.auditConfiguration" . }}
{{- include "flotilla.consoleConfiguration" . }}
{{- include "flotilla.storageConfiguration" . }}
{{- include "flotilla.backupConfiguration" . }}

[policy]
replicas = {{ int .Values.replicas }}
{{- with .Values.policy }}
groups_per_node = {{ int .groupsPerNode }}
auto_rebalance = {{ .autoRebalance }}
replace_after = {{ quote .replaceAfter }}
{{- /* Rendered only if not the default, because the previous release does not know the key. */}}
{{- if and (hasKey . "finishUpgradeAfter") (ne .finishUpgradeAfter "24h") }}
finish_upgrade_after = {{ quote .finishUpgradeAfter }}
{{- end }}
{{- if ne (default "auto" .balanceReplicas) "auto" }}
balance_replicas = {{ quote .balanceReplicas }}
{{- end }}
auto_create_topics = {{ .autoCreateTopics }}
default_queues = {{ int .defaultQueues }}
{{- end }}
{{- end }}
