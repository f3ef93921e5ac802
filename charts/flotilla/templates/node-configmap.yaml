apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.name" . }}-node
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "node") | nindent 4 }}
data:
  broker.toml: |
    {{- /* Excluded from the configuration checksum, so that adding a machine restarts nothing. */}}
    zones = {{ include "flotilla.zones" . }}
    {{- include "flotilla.nodeConfiguration" . | nindent 4 }}
{{- define "flotilla.nodeConfiguration" -}}
# The pod's name, addresses and machine come from its environment.
data = "/var/lib/flotilla/node"
listen = "0.0.0.0"
controllers = {{ include "flotilla.controllers" . }}
{{- include "flotilla.tlsConfiguration" . }}
{{- include "flotilla.authConfiguration" . }}
{{- include "flotilla.auditConfiguration" . }}
{{- include "flotilla.consoleConfiguration" . }}
{{- include "flotilla.storageConfiguration" . }}

[log]
flush = {{ quote .Values.storage.flush }}
{{- with .Values.storage.uncachedReadBytes }}
uncached_read_bytes = {{ int64 . }}
{{- end }}

[policy]
{{- with .Values.storage }}
retention_hours = {{ int64 .retentionHours }}
retention_bytes = {{ int64 .retentionBytes }}
disk_used_percent_max = {{ int64 .usedPercentMax }}
{{- end }}
leave_seconds = {{ int64 .Values.node.leaveSeconds }}
{{- if .Values.service.trafficDistribution }}
clients_in_zone = true
{{- end }}
{{- range $key, $value := .Values.node.settings }}
{{ $key }} = {{ kindIs "string" $value | ternary (quote $value) (int64 $value | toString) }}
{{- end }}
{{- end }}
{{- /* `machine=zone` for every machine with a known zone. */}}
{{- define "flotilla.zones" }}
{{- $zones := dict }}
{{- if .Values.zones.lookup }}
{{- range $machine := (lookup "v1" "Node" "" "").items }}
{{- with index ($machine.metadata.labels | default dict) "topology.kubernetes.io/zone" }}
{{- $_ := set $zones $machine.metadata.name . }}
{{- end }}
{{- end }}
{{- end }}
{{- $listed := list }}
{{- range $machine, $zone := merge (deepCopy .Values.zones.machines) $zones }}
{{- $listed = append $listed (printf "%s=%s" $machine $zone) }}
{{- end }}
{{- toJson $listed }}
{{- end }}
