{{- if not .Values.serviceAccount.name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "flotilla.serviceAccount" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- if include "flotilla.nodesFindZones" . }}
---
# The nodes read their zones from the EndpointSlices of their Service.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "flotilla.name" . }}-zones
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
rules:
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "flotilla.name" . }}-zones
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "flotilla.name" . }}-zones }
subjects:
  - { kind: ServiceAccount, name: {{ include "flotilla.serviceAccount" . }}, namespace: {{ quote $.Release.Namespace }} }
{{- end }}
