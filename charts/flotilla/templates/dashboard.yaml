{{- with .Values.monitoring.dashboard }}
{{- if .enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.name" $ }}-dashboard
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list $ "") | nindent 4 }}
    {{- toYaml .labels | nindent 4 }}
data:
  flotilla.json: |
    {{- $.Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
