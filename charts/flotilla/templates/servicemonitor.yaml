{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "flotilla.name" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Alerts and the dashboard select the release by the `job` label.
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "flotilla.selector" (list . "") | nindent 6 }}
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: In, values: [controller, node] }
  endpoints:
    - port: http
      path: /metrics
      {{- if include "flotilla.tlsOnly" . }}
      scheme: https
      # Pods are scraped by IP address, which no certificate contains.
      tlsConfig: { insecureSkipVerify: true }
      {{- end }}
      {{- if include "flotilla.metricsUser" . }}
      basicAuth:
        username: { name: {{ include "flotilla.name" . }}-metrics, key: username }
        password: { name: {{ include "flotilla.metricsSecret" . }}, key: password }
      {{- else if include "flotilla.auth" . }}
      basicAuth:
        username: { name: {{ include "flotilla.userSecret" . }}, key: username }
        password: { name: {{ include "flotilla.userSecret" . }}, key: password }
      {{- end }}
      interval: {{ .Values.monitoring.interval }}
{{- end }}
