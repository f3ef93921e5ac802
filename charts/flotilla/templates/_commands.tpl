{{/* Credentials and TLS settings for CLI commands. Servers create their first user from the same variables. A pod's commands
trust the pod's own certificate, because not every issuer writes `ca.crt`; images before 0.3.0 need the CA. */}}
{{- define "flotilla.commandEnvironment" -}}
{{- if include "flotilla.tlsOnly" . }}
- { name: FLOTILLA_TRUST, value: /etc/flotilla-tls/{{ include "flotilla.oldImage" . | empty | ternary "tls.crt" "ca.crt" }} }
{{- with (.Values.tls).serverName }}
- { name: FLOTILLA_TRUST_NAME, value: {{ quote . }} }
{{- end }}
{{- end }}
{{- if include "flotilla.auth" . }}
{{- range $name, $key := dict "FLOTILLA_PASSWORD" "password" "FLOTILLA_USER" "username" }}
- name: {{ $name }}
  valueFrom: { secretKeyRef: { name: {{ include "flotilla.userSecret" $ }}, key: {{ $key }} } }
{{- end }}
{{- /* Those variables keep their values when the Secret changes, so commands in a pod prefer the mounted Secret to them. */}}
- { name: FLOTILLA_INITIAL_CREDENTIALS, value: "$(FLOTILLA_USER):$(FLOTILLA_PASSWORD)" }
- { name: FLOTILLA_CURRENT_CREDENTIALS, value: /etc/flotilla-admin }
{{- end }}
{{- end }}

{{/* What a job needs to reach the cluster, as JSON: `environment`, `mounts` and `volumes`. Takes (list $ variables tls-secret). */}}
{{- define "flotilla.accessWith" -}}
{{- $ := index . 0 }}
{{- $secret := index . 2 }}
{{- $access := dict "environment" list "mounts" list "volumes" list }}
{{- range index . 1 }}
{{- $variable := . }}
{{- if eq .name "FLOTILLA_TRUST" }}
{{- /* The CA is preferred, because it also covers a certificate that the pods have not reloaded yet. */}}
{{- $hasAuthority := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace $secret) }}
{{- $key := or $hasAuthority (include "flotilla.oldImage" $) | empty | ternary "tls.crt" "ca.crt" }}
{{- $variable = dict "name" .name "value" (printf "/etc/flotilla-tls/%s" $key) }}
{{- $_ := set $access "mounts" (list (dict "name" "tls" "mountPath" "/etc/flotilla-tls" "readOnly" true)) }}
{{- /* Only the certificate, not the private key. */}}
{{- $source := dict "secretName" $secret "items" (list (dict "key" $key "path" $key)) }}
{{- $_ := set $access "volumes" (list (dict "name" "tls" "secret" $source)) }}
{{- end }}
{{- if has .name (list "FLOTILLA_TRUST" "FLOTILLA_TRUST_NAME" "FLOTILLA_PASSWORD" "FLOTILLA_USER") }}
{{- $_ := set $access "environment" (append $access.environment $variable) }}
{{- end }}
{{- end }}
{{- toJson $access }}
{{- end }}

{{/* Access to the pods that these values describe. */}}
{{- define "flotilla.access" -}}
{{- include "flotilla.accessWith" (list . (include "flotilla.commandEnvironment" . | fromYamlArray) (include "flotilla.tlsSecret" .)) }}
{{- end }}

{{/* Access to the running pods, which may differ from the new values. Takes (list $ their-StatefulSet). */}}
{{- define "flotilla.accessBefore" -}}
{{- $pod := (index . 1).spec.template.spec }}
{{- $secret := "" }}
{{- range $pod.volumes }}
{{- if eq .name "tls" }}{{ $secret = .secret.secretName }}{{ end }}
{{- end }}
{{- $variables := (first $pod.containers).env }}
{{- /* An upgrade that only adds `tls.serverName` repairs jobs that could not verify the running pods. */}}
{{- $ := index . 0 }}
{{- if and ($.Values.tls).serverName (eq $secret (include "flotilla.tlsSecret" $)) (not (contains "FLOTILLA_TRUST_NAME" (toJson $variables))) }}
{{- $variables = append $variables (dict "name" "FLOTILLA_TRUST_NAME" "value" $.Values.tls.serverName) }}
{{- end }}
{{- include "flotilla.accessWith" (list $ $variables $secret) }}
{{- end }}

{{/* A container that runs one command against the cluster. Takes (list $ name arguments access). */}}
{{- define "flotilla.command" -}}
{{- $ := index . 0 -}}
{{- $access := index . 3 | fromJson -}}
name: {{ index . 1 }}
image: {{ include "flotilla.image" $ | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
args: {{ index . 2 | toJson }}
env:
  - { name: FLOTILLA_HTTP, value: {{ include "flotilla.http" $ | quote }} }
  {{- range concat ($access.environment | default list) (($.Values.jobs).extraEnv | default list) }}
  - {{ toJson . }}
  {{- end }}
{{- with concat ($access.mounts | default list) (($.Values.jobs).extraVolumeMounts | default list) }}
volumeMounts:
  {{- range . }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
securityContext:
  {{- include "flotilla.containerSecurity" $ | nindent 2 }}
resources:
  requests: { cpu: 50m, memory: 64Mi }
  limits: { memory: 128Mi }
{{- end }}

{{/* Scheduling and volumes of a pod with those containers, each after a line break. Takes (list $ access). */}}
{{- define "flotilla.commandPod" }}
{{- $jobs := (first .).Values.jobs | default dict }}
{{- include "flotilla.scheduling" $jobs }}
{{- with concat ((last . | fromJson).volumes | default list) ($jobs.extraVolumes | default list) }}
volumes:
  {{- range . }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A hook Job. Takes (list $ job). The job has a `name`, its `hooks`, its `access`, and `commands`: arguments by container name.
Optional: `component`; `weight`; `seconds`, the limit of a job that is not retried. */}}
{{- define "flotilla.job" -}}
{{- $ := index . 0 -}}
{{- with $job := index . 1 -}}
{{- $component := .component | default "scale" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotilla.name" $ }}-{{ .name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list $ $component) | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    {{- with .weight }}
    helm.sh/hook-weight: {{ . | quote }}
    {{- end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
    {{- with ($.Values.jobs).annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  backoffLimit: {{ hasKey . "seconds" | ternary 0 2 }}
  {{- if .seconds }}
  # Also bounds an unschedulable pod, whose own deadline starts only once it is scheduled.
  activeDeadlineSeconds: {{ add .seconds 180 }}
  {{- else }}
  activeDeadlineSeconds: {{ int $.Values.scaleDown.timeoutSeconds }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "flotilla.selector" (list $ $component) | nindent 8 }}
        {{- with ($.Values.jobs).podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with ($.Values.jobs).podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- with .seconds }}
      # Expires before the job's deadline, which would delete the pod and its diagnostics.
      activeDeadlineSeconds: {{ . }}
      {{- end }}
      {{- include "flotilla.pod" (hasPrefix "pre" .hooks | ternary (list $ "early") (list $)) | nindent 6 }}
      containers:
        {{- range $name, $arguments := .commands }}
        - {{- include "flotilla.command" (list $ $name $arguments $job.access) | nindent 10 }}
        {{- end }}
      {{- with include "flotilla.commandPod" (list $ .access) }}
      {{- . | trim | nindent 6 }}
      {{- end }}
{{- end }}
{{- end }}
