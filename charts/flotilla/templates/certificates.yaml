{{- /* Certificates managed by cert-manager. */}}
{{- $name := include "flotilla.name" . }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $issuer := include "flotilla.tls" (list . "" "issuer" "name") }}
{{- if and $issuer (not (include "flotilla.tls" (list . "" "secret"))) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
spec:
  secretName: {{ $name }}-client-tls
  issuerRef: { name: {{ $issuer }}, kind: {{ include "flotilla.tls" (list . "Issuer" "issuer" "kind") }} }
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth]
  {{- $names := .Values.tls.names | default list }}
  {{- with .Values.tls.serverName }}
  {{- /* Public issuers sign neither internal names nor addresses. */}}
  dnsNames: {{ prepend $names . | uniq | toJson }}
  {{- else }}
  dnsNames:
    {{- concat (include "flotilla.internalNames" . | fromJsonArray) $names | toYaml | nindent 4 }}
  ipAddresses: [127.0.0.1]
  {{- end }}
{{- end }}
{{- if and (include "flotilla.peerSecret" .) (not (include "flotilla.tls" (list . "" "peers" "secret"))) (not (include "flotilla.issues" .)) }}
---
# A dedicated CA: any certificate that it issues authenticates as a node.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-peer-root
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer-authority
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $name }}-peer-authority
  secretName: {{ $name }}-peer-authority
  issuerRef: { name: {{ $name }}-peer-root, kind: Issuer }
  duration: 87600h
  # Keep the key, so that the renewed CA still validates existing certificates.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-peer
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
spec:
  ca: { secretName: {{ $name }}-peer-authority }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
spec:
  secretName: {{ $name }}-peer-tls
  issuerRef: { name: {{ $name }}-peer, kind: Issuer }
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  dnsNames: [{{ $service }}]
{{- end }}
