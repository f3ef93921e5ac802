{{- define "flotilla.name" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains .Chart.Name .Release.Name }}{{ .Release.Name }}
{{- else }}{{ .Release.Name }}-{{ .Chart.Name }}
{{- end }}
{{- end }}

{{- define "flotilla.cluster" -}}
{{- .Values.cluster | default .Release.Name }}
{{- end }}

{{- define "flotilla.image" -}}
{{- with .Values.image }}
{{- if .digest }}{{ .repository }}@{{ .digest }}{{ else }}{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{- define "flotilla.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (include "flotilla.name" .) }}
{{- end }}

{{/* Selector labels; must never change. Takes (list $ component). */}}
{{- define "flotilla.selector" -}}
{{- $ := index . 0 -}}
app.kubernetes.io/name: {{ $.Chart.Name }}
app.kubernetes.io/instance: {{ quote $.Release.Name }}
{{- with index . 1 }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* Labels of an object. Takes (list $ component). */}}
{{- define "flotilla.labels" -}}
{{- $ := index . 0 -}}
{{ include "flotilla.selector" . }}
app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- /* Flux appends `+DIGEST` to the version. A label cannot contain `+`, and must end in a letter or digit. */}}
helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{/* DNS domain of a StatefulSet's pods. Takes (list $ component). */}}
{{- define "flotilla.domain" -}}
{{- $ := index . 0 -}}
{{ include "flotilla.name" $ }}-{{ index . 1 }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}

{{/* Addresses of all controllers, as a JSON list, which is also valid TOML. */}}
{{- define "flotilla.controllers" -}}
{{- $addresses := list }}
{{- range $ordinal := until (int .Values.controllers) }}
{{- $pod := printf "%s-controller-%d" (include "flotilla.name" $) $ordinal }}
{{- $addresses = append $addresses (printf "%s.%s:9878" $pod (include "flotilla.domain" (list $ "controller"))) }}
{{- end }}
{{- toJson $addresses }}
{{- end }}

{{/* The number of controllers before this upgrade; empty if Helm sees none. It comes from their configuration, because
`kubectl scale` changes only the pods. */}}
{{- define "flotilla.controllersBefore" -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-controller" (include "flotilla.name" .)) }}
{{- index .data "controller.toml" | regexFind "(?m)^peers = .*" | splitList "," | len }}
{{- end }}
{{- end }}

{{/* The checksum of a configuration, without its list of controllers: running processes find those by themselves. */}}
{{- define "flotilla.checksum" -}}
{{- regexReplaceAll "(?m)^(peers|controllers) = \\[.*" . "" | sha256sum }}
{{- end }}

{{/* The Service shared by all external clients. */}}
{{- define "flotilla.external" -}}
{{ include "flotilla.name" . }}-external
{{- end }}

{{/* Address of the admin API. */}}
{{- define "flotilla.http" -}}
{{ include "flotilla.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:9880
{{- end }}

{{/* How long a terminating pod waits while a quorum needs it. The value is absent when an older chart's values are reused. */}}
{{- define "flotilla.stopWait" -}}
{{ dig "waitSeconds" 3600 (.Values.stop | default dict) | int64 }}
{{- end }}

{{/* Non-empty if Helm can see the cluster. `helm template` and Argo CD cannot. */}}
{{- define "flotilla.online" -}}
{{- if lookup "v1" "ServiceAccount" .Release.Namespace "" }}yes{{ end }}
{{- end }}

{{/* Non-empty if the nodes look up their zones, because Helm cannot. An account that is not the chart's may have other permissions,
so its token is never mounted. */}}
{{- define "flotilla.nodesFindZones" -}}
{{- if and .Values.zones.lookup (not (or .Values.zones.machines .Values.serviceAccount.name (include "flotilla.online" .))) }}yes{{ end }}
{{- end }}

{{/* Non-empty if the image's tag names a release before 0.3.0. */}}
{{- define "flotilla.oldImage" -}}
{{- if regexMatch "^v?0\\.[12]\\." (toString .Values.image.tag) }}yes{{ end }}
{{- end }}

{{/* Renders only non-default keys, because the previous release does not know them. */}}
{{- define "flotilla.auditConfiguration" -}}
{{- $to := dig "to" "file" (.Values.audit | default dict) }}
{{- $topic := dig "topic" "" (.Values.audit | default dict) }}
{{- if or $topic (ne $to "file") }}

[audit]
to = {{ quote $to }}
{{- with $topic }}
topic = {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Rendered only if set, because the previous release does not know the key. */}}
{{- define "flotilla.consoleConfiguration" -}}
{{- with .Values.monitoring.address }}

[console]
metrics_address = {{ quote . }}
{{- end }}
{{- end }}

{{/* `ids` is absent when an older chart's values are reused. */}}
{{- define "flotilla.podSecurity" -}}
{{- $ids := .Values.ids | default dict -}}
runAsNonRoot: true
{{- if not $ids.fromPlatform }}
runAsUser: {{ dig "user" 10001 $ids | int64 }}
runAsGroup: {{ dig "group" 10001 $ids | int64 }}
fsGroup: {{ dig "group" 10001 $ids | int64 }}
{{- end }}
fsGroupChangePolicy: OnRootMismatch
seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "flotilla.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
{{- end }}

{{/* Settings shared by all pods. Takes (list $), or (list $ "early") for a pod that may precede the service account. */}}
{{- define "flotilla.pod" -}}
{{- $ := index . 0 -}}
{{- $account := include "flotilla.serviceAccount" $ -}}
automountServiceAccountToken: false
{{- if or (eq (len .) 1) $.Values.serviceAccount.name (lookup "v1" "ServiceAccount" $.Release.Namespace $account) }}
serviceAccountName: {{ $account }}
{{- end }}
# Otherwise a Service named `flotilla` injects variables that look like configuration keys.
enableServiceLinks: false
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
securityContext:
  {{- include "flotilla.podSecurity" $ | nindent 2 }}
{{- end }}

{{/* Scheduling constraints of a component. Takes (list $ component values-of-the-component). */}}
{{- define "flotilla.placement" -}}
{{- $ := index . 0 -}}
{{- $selector := include "flotilla.selector" (list $ (index . 1)) -}}
topologySpreadConstraints:
  {{- range $key, $strictness := dict "kubernetes.io/hostname" $.Values.spread.machines "topology.kubernetes.io/zone" $.Values.spread.zones }}
  - topologyKey: {{ $key }}
    maxSkew: 1
    whenUnsatisfiable: {{ eq $strictness "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector:
      matchLabels:
        {{- $selector | nindent 8 }}
  {{- end }}
{{- include "flotilla.scheduling" (index . 2) }}
{{- end }}

{{/* The scheduling settings among the values of a component, each after a line break. */}}
{{- define "flotilla.scheduling" }}
{{- with .nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The items of a list that may be empty or absent, each after a line break. */}}
{{- define "flotilla.items" }}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* Startup and liveness: the process responds; a slow disk or a lost quorum is no reason to restart it.
Readiness: it has caught up and reaches a quorum. */}}
{{- define "flotilla.probes" -}}
{{- $scheme := include "flotilla.tlsOnly" . | empty | ternary "" ", scheme: HTTPS" -}}
startupProbe:
  httpGet: { path: /healthz, port: http{{ $scheme }} }
  periodSeconds: 1
  timeoutSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: { path: /healthz, port: http{{ $scheme }} }
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 12
readinessProbe:
  httpGet: { path: /readyz, port: http{{ $scheme }} }
  periodSeconds: 1
  timeoutSeconds: 2
  failureThreshold: 4
{{- end }}

{{/* A Kubernetes quantity in whole bytes. The API server rewrites `1024Gi` as `1Ti`, and `1.1Gi` in thousandths. */}}
{{- define "flotilla.bytes" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $units = merge $units (dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60) }}
{{- $text := toString . }}
{{- $number := regexFind "^[0-9.]+" $text }}
{{- mulf $number (get $units (trimPrefix $number $text)) | ceil | int64 }}
{{- end }}

{{/* The volume claim and its retention policy. Takes (list $ values-of-the-component). */}}
{{- define "flotilla.volume" -}}
{{- $ := index . 0 -}}
persistentVolumeClaimRetentionPolicy:
  whenDeleted: {{ $.Values.volumes.whenDeleted }}
  whenScaled: {{ $.Values.volumes.whenScaled }}
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with (index . 1).volume.storageClass }}
      storageClassName: {{ . }}
      {{- end }}
      resources:
        requests:
          storage: {{ (index . 1).volume.size }}
{{- end }}
