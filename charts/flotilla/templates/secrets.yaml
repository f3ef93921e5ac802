{{- /*
Generates the Secrets that `secure` and Prometheus need, unless the values name others.

A Secret is rendered only while it is missing, and as a hook. So it is no part of a revision: neither an upgrade nor a rollback
rewrites it, and like the volumes it outlives the release. Without cluster access every rendering has new contents, so the Secrets
are ordinary objects, and immutable: applying a second rendering fails instead of locking everybody out.
*/}}
{{- $name := include "flotilla.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $online := include "flotilla.online" . }}
{{- $running := lookup "apps/v1" "StatefulSet" $namespace (printf "%s-node" $name) | toJson }}
{{- $lost := "the Secret %s is missing, but the running pods depend on it and a new one would not match; restore it from your copy" }}
{{- $secrets := dict }}

{{- $wanted := dict }}
{{- if and .Values.secure (not (.Values.auth).keySecret) }}
{{- $_ := set $wanted (include "flotilla.keySecret" .) (dict "type" "Opaque" "data" (dict "key" (randAlphaNum 48))) }}
{{- end }}
{{- if and .Values.secure (not (.Values.auth).userSecret) }}
{{- $user := dict "username" "admin" "password" (randAlphaNum 32) }}
{{- $_ := set $wanted (include "flotilla.userSecret" .) (dict "type" "kubernetes.io/basic-auth" "data" $user) }}
{{- end }}
{{- with include "flotilla.metricsUser" . }}
{{- $user := dict "username" . }}
{{- /* The apply job sets the password at every upgrade, so it may change. */}}
{{- $_ := set $wanted (printf "%s-metrics" $name) (dict "type" "kubernetes.io/basic-auth" "data" $user "mutable" true) }}
{{- if or $online (not $.Values.monitoring.passwordSecret) }}
{{- $_ := set $user "password" (randAlphaNum 32) }}
{{- end }}
{{- end }}
{{- range $secret, $content := $wanted }}
{{- if not (lookup "v1" "Secret" $namespace $secret) }}
{{- if contains (quote $secret) $running }}{{ fail (printf $lost $secret) }}{{ end }}
{{- $_ := set $secrets $secret $content }}
{{- end }}
{{- end }}

{{- $certificates := dict }}
{{- if and (include "flotilla.issues" .) (not (.Values.tls).secret) }}
{{- $names := concat (include "flotilla.internalNames" . | fromJsonArray) (list "127.0.0.1") ((.Values.tls).names | default list) }}
{{- $names = append $names ((.Values.tls).serverName | default "localhost") }}
{{- if ne .Values.external.type "none" }}
{{- $host := regexReplaceAll "^[^.]*\\$\\(POD_NAME\\)[^.]*" .Values.external.host "*" }}
{{- if not (contains "$" $host) }}{{ $names = append $names $host }}{{ end }}
{{- end }}
{{- $_ := set $certificates (include "flotilla.tlsSecret" .) (uniq $names) }}
{{- end }}
{{- if and (include "flotilla.issues" .) (not (include "flotilla.tls" (list . "" "peers" "secret"))) }}
{{- $_ := set $certificates (include "flotilla.peerSecret" .) (list (printf "%s.%s.svc" $name $namespace)) }}
{{- end }}
{{- if $certificates }}
{{- $days := 3650 }}
{{- $authoritySecret := printf "%s-ca" $name }}
{{- $authority := "" }}
{{- with lookup "v1" "Secret" $namespace $authoritySecret }}
{{- $authority = buildCustomCert (index .data "tls.crt") (index .data "tls.key") }}
{{- else }}
{{- range keys $certificates }}
{{- if contains (quote .) $running }}{{ fail (printf $lost $authoritySecret) }}{{ end }}
{{- end }}
{{- $authority = genCA $authoritySecret $days }}
{{- $_ := set $secrets $authoritySecret (dict "type" "kubernetes.io/tls" "data" (dict "tls.crt" $authority.Cert "tls.key" $authority.Key)) }}
{{- end }}
{{- range $secret, $names := $certificates }}
{{- /* A certificate is issued again when its names or its CA change. */}}
{{- $live := lookup "v1" "Secret" $namespace $secret }}
{{- $hasNames := eq (dig "metadata" "annotations" "flotilla/names" "" $live) (join "," $names) }}
{{- if not (and $hasNames (eq (dig "data" "ca.crt" "" $live) (b64enc $authority.Cert))) }}
{{- $addresses := list }}
{{- $hosts := list }}
{{- range $names }}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $hosts = append $hosts . }}{{ end }}
{{- end }}
{{- $issued := genSignedCert $name $addresses $hosts $days $authority }}
{{- $data := dict "ca.crt" $authority.Cert "tls.crt" (print $issued.Cert $authority.Cert) "tls.key" $issued.Key }}
{{- $_ := set $secrets $secret (dict "type" "kubernetes.io/tls" "data" $data "names" $names) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $secret, $content := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list $ "") | nindent 4 }}
  annotations:
    {{- if $online }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-3"
    {{- else }}
    helm.sh/resource-policy: keep
    {{- end }}
    {{- with .names }}
    flotilla/names: {{ join "," . | quote }}
    {{- end }}
type: {{ .type }}
{{- if not (or $online .mutable) }}
immutable: true
{{- end }}
data:
  {{- range $key, $value := .data }}
  {{ $key }}: {{ b64enc $value }}
  {{- end }}
{{- end }}
