{{- with .Values.external }}
{{- if ne .type "none" }}
{{- $isNodePort := eq .type "NodePort" }}
{{- /* A load balancer avoids machines without a pod. A client of a node port does not, and `Local` would drop its packets there. */}}
{{- $policy := .trafficPolicy | default ($isNodePort | ternary "Cluster" "Local") }}
---
# The name server for external clients, and a stable address served by any ready node.
apiVersion: v1
kind: Service
metadata:
  {{- include "flotilla.externalMetadata" (list $ (include "flotilla.external" $)) | nindent 2 }}
spec:
  type: {{ .type }}
  externalTrafficPolicy: {{ $policy }}
  selector:
    {{- include "flotilla.selector" (list $ "node") | nindent 4 }}
  ports:
    - name: name-server
      port: 9876
      targetPort: name-server
      {{- if $isNodePort }}
      nodePort: {{ add .firstNodePort 10 }}
      {{- end }}
    - name: remoting
      port: 10911
      targetPort: remoting
      {{- if $isNodePort }}
      nodePort: {{ add .firstNodePort 11 }}
      {{- end }}
    - name: grpc
      port: 8081
      targetPort: grpc
      {{- if $isNodePort }}
      nodePort: {{ add .firstNodePort 12 }}
      {{- end }}
{{- range $ordinal := until (int $.Values.nodes) }}
{{- $pod := printf "%s-node-%d" (include "flotilla.name" $) $ordinal }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "flotilla.externalMetadata" (list $ $pod) | nindent 2 }}
spec:
  type: {{ $.Values.external.type }}
  externalTrafficPolicy: {{ $policy }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - name: remoting
      port: 10911
      targetPort: remoting
      {{- if $isNodePort }}
      nodePort: {{ add $.Values.external.firstNodePort $ordinal }}
      {{- else }}
    - { name: remoting-vip, port: 10909, targetPort: remoting-vip }
    - { name: grpc, port: 8081, targetPort: grpc }
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Takes (list $ service-name). `$(POD_NAME)` expands to that name. */}}
{{- define "flotilla.externalMetadata" -}}
{{- $ := index . 0 -}}
{{- $name := index . 1 -}}
name: {{ $name }}
namespace: {{ quote $.Release.Namespace }}
labels:
  {{- include "flotilla.labels" (list $ "external") | nindent 2 }}
{{- with $.Values.external.annotations }}
annotations:
  {{- range $key, $value := . }}
  {{ $key }}: {{ $value | replace "$(POD_NAME)" $name | quote }}
  {{- end }}
{{- end }}
{{- end }}
