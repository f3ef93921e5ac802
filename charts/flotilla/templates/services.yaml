# Stable pod names, published before readiness: pods must reach each other to become ready.
{{- range $component, $ports := dict "controller" (dict "controller" 9878 "http" 9880) "node" (dict "peer" 10912 "http" 9880) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.name" $ }}-{{ $component }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list $ $component) | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "flotilla.selector" (list $ $component) | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- end }}
{{- end }}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.name" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "client") | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.trafficDistribution }}
  trafficDistribution: {{ . }}
  {{- end }}
  selector:
    {{- include "flotilla.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: name-server, port: 9876, targetPort: name-server }
    - { name: remoting, port: 10911, targetPort: remoting }
    - { name: remoting-vip, port: 10909, targetPort: remoting-vip }
    - { name: grpc, port: 8081, targetPort: grpc }
    - { name: http, port: 9880, targetPort: http }
