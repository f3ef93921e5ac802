{{- with .Values.networkPolicy }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "flotilla.name" $ }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list $ "") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "flotilla.selector" (list $ "") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Clients.
    - ports:
        - { port: name-server }
        - { port: remoting }
        - { port: remoting-vip }
        - { port: grpc }
      {{- with .clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # Peer traffic.
    - ports:
        - { port: peer }
        - { port: controller }
      from:
        - podSelector:
            matchLabels:
              {{- include "flotilla.selector" (list $ "") | nindent 14 }}
    # The admin API.
    - ports:
        - { port: http }
      from:
        - podSelector: {}
        {{- if $.Values.monitoring.enabled }}
        - namespaceSelector: {}
          podSelector:
            matchLabels: { app.kubernetes.io/name: prometheus }
        {{- end }}
        {{- with .admins }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
{{- end }}
