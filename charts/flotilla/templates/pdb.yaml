# Allows only as many disruptions as leave a quorum of the controllers and of every Raft group.
{{- range $component, $voters := dict "controller" .Values.controllers "node" .Values.replicas }}
{{- if ge (int $voters) 3 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "flotilla.name" $ }}-{{ $component }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list $ $component) | nindent 4 }}
spec:
  maxUnavailable: {{ div (sub (int $voters) 1) 2 }}
  # An unready pod may be needed to restore a quorum.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      {{- include "flotilla.selector" (list $ $component) | nindent 6 }}
{{- end }}
{{- end }}
