{{/* A value under `tls`, or its default when an older chart's values are reused. Takes (list $ default path…). */}}
{{- define "flotilla.tls" -}}
{{- $value := (index . 0).Values.tls | default dict }}
{{- range slice . 2 }}
{{- $value = kindIs "map" $value | ternary (get ($value | default dict) .) "" }}
{{- end }}
{{- $value | default (index . 1) }}
{{- end }}

{{- define "flotilla.tlsMode" -}}
{{- if .Values.secure }}enforcing{{ else }}{{ include "flotilla.tls" (list . "permissive" "mode") }}{{ end }}
{{- end }}

{{/* `secure` yields to `permissive`, the step that a running cluster needs before `enforcing`. */}}
{{- define "flotilla.peerMode" -}}
{{- $mode := include "flotilla.tls" (list . "disabled" "peers" "mode") }}
{{- if and .Values.secure (eq $mode "disabled") }}enforcing{{ else }}{{ $mode }}{{ end }}
{{- end }}

{{/* Non-empty if clients, including jobs and probes, must use TLS. */}}
{{- define "flotilla.tlsOnly" -}}
{{- if eq (include "flotilla.tlsMode" .) "enforcing" }}yes{{ end }}
{{- end }}

{{/* Non-empty if authentication is required. The value is absent when an older chart's values are reused. */}}
{{- define "flotilla.auth" -}}
{{- if or .Values.secure (.Values.auth).enabled }}yes{{ end }}
{{- end }}

{{/* Non-empty if the chart issues the certificates for which no Secret is named. Otherwise cert-manager does. */}}
{{- define "flotilla.issues" -}}
{{- if and .Values.secure (not (include "flotilla.tls" (list . "" "issuer" "name"))) }}yes{{ end }}
{{- end }}

{{/* The Secret with the server certificate, if any. */}}
{{- define "flotilla.tlsSecret" -}}
{{- if (.Values.tls).secret }}{{ .Values.tls.secret }}
{{- else if include "flotilla.issues" . }}{{ include "flotilla.name" . }}-server-tls
{{- else if include "flotilla.tls" (list . "" "issuer" "name") }}{{ include "flotilla.name" . }}-client-tls
{{- end }}
{{- end }}

{{/* The Secret with the peer certificate, if any. */}}
{{- define "flotilla.peerSecret" -}}
{{- if ne (include "flotilla.peerMode" .) "disabled" }}
{{- $suffix := include "flotilla.issues" . | empty | ternary "peer-tls" "peers-tls" }}
{{- include "flotilla.tls" (list . (printf "%s-%s" (include "flotilla.name" .) $suffix) "peers" "secret") }}
{{- end }}
{{- end }}

{{/* The Secret with the password encryption key, if any. Mounted before authentication is enabled, so that users can be created. */}}
{{- define "flotilla.keySecret" -}}
{{- if (.Values.auth).keySecret }}{{ .Values.auth.keySecret }}{{ else if .Values.secure }}{{ include "flotilla.name" . }}-key{{ end }}
{{- end }}

{{/* The Secret with the first super user, if any. */}}
{{- define "flotilla.userSecret" -}}
{{- if (.Values.auth).userSecret }}{{ .Values.auth.userSecret }}{{ else if .Values.secure }}{{ include "flotilla.name" . }}-admin{{ end }}
{{- end }}

{{/* The read-only user of Prometheus, if it needs one. Images before 0.3.0 cannot create it. */}}
{{- define "flotilla.metricsUser" -}}
{{- if and .Values.monitoring.enabled (include "flotilla.auth" .) (not (include "flotilla.oldImage" .)) }}flotilla-metrics{{ end }}
{{- end }}

{{/* The Secret with that user's password. */}}
{{- define "flotilla.metricsSecret" -}}
{{- .Values.monitoring.passwordSecret | default (printf "%s-metrics" (include "flotilla.name" .)) }}
{{- end }}

{{/* The names under which the cluster is reached inside Kubernetes, as a JSON list. */}}
{{- define "flotilla.internalNames" -}}
{{- $name := include "flotilla.name" . }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $names := list $name (trimSuffix ".svc" $service) $service (printf "%s.%s" $service .Values.clusterDomain) }}
{{- range list "controller" "node" }}
{{- $names = append $names (printf "*.%s" (include "flotilla.domain" (list $ .))) }}
{{- end }}
{{- /* For `kubectl exec` and `kubectl port-forward`. */}}
{{- append $names "localhost" | toJson }}
{{- end }}

{{/* Renders only non-default keys, because the previous release does not know all of them. */}}
{{- define "flotilla.tlsConfiguration" -}}
{{- $mode := include "flotilla.tlsMode" . }}
{{- $secret := include "flotilla.tlsSecret" . }}
{{- $peers := include "flotilla.peerSecret" . }}
{{- if or $secret $peers (ne $mode "permissive") }}

[tls]
{{- if ne $mode "permissive" }}
mode = {{ quote $mode }}
{{- end }}
{{- if $secret }}
certificate = "/etc/flotilla-tls/tls.crt"
key = "/etc/flotilla-tls/tls.key"
{{- end }}
{{- if $peers }}
peers = {{ include "flotilla.peerMode" . | quote }}
peer_certificate = "/etc/flotilla-peer-tls/tls.crt"
peer_key = "/etc/flotilla-peer-tls/tls.key"
peer_authority = "/etc/flotilla-peer-tls/ca.crt"
{{- end }}
{{- end }}
{{- end }}

{{- define "flotilla.authConfiguration" -}}
{{- if include "flotilla.keySecret" . }}

[auth]
{{- if include "flotilla.auth" . }}
enabled = true
{{- end }}
key_file = "/etc/flotilla-auth/key"
{{- end }}
{{- end }}

{{/* Mount paths of the Secrets. */}}
{{- define "flotilla.secretMounts" -}}
{{- if include "flotilla.tlsSecret" . }}
- { name: tls, mountPath: /etc/flotilla-tls, readOnly: true }
{{- end }}
{{- if include "flotilla.peerSecret" . }}
- { name: peer-tls, mountPath: /etc/flotilla-peer-tls, readOnly: true }
{{- end }}
{{- if include "flotilla.keySecret" . }}
- { name: auth, mountPath: /etc/flotilla-auth, readOnly: true }
{{- end }}
{{- if include "flotilla.auth" . }}
- { name: admin-user, mountPath: /etc/flotilla-admin, readOnly: true }
{{- end }}
{{- end }}

{{- define "flotilla.secretVolumes" -}}
{{- with include "flotilla.tlsSecret" . }}
- name: tls
  secret: { secretName: {{ . }} }
{{- end }}
{{- with include "flotilla.peerSecret" . }}
- name: peer-tls
  secret: { secretName: {{ . }} }
{{- end }}
{{- with include "flotilla.keySecret" . }}
- name: auth
  secret: { secretName: {{ . }}, items: [{ key: key, path: key }] }
{{- end }}
{{- if include "flotilla.auth" . }}
- name: admin-user
  secret:
    secretName: {{ include "flotilla.userSecret" . }}
    items: [{ key: username, path: username }, { key: password, path: password }]
{{- end }}
{{- end }}
