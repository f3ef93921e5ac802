{{- /*
An upgrade that replaces pods requires a healthy cluster, because Kubernetes replaces them without checking the others. The same
job verifies that the new image can be pulled before anything changes.

On scale-in, one job evacuates the departing nodes and another removes them from the metadata afterwards. The first runs only on
scale-in, so that it does not block an upgrade that repairs a broken cluster. A rollback runs the jobs of its target revision,
which cannot know at render time whether nodes will depart, so they check at run time.

Rendering without cluster access, as Argo CD does, has the same problem: all jobs run, even before the cluster exists, and check
at run time.
*/}}
{{- $name := include "flotilla.name" . }}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-node" $name) }}
{{- $controllers := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-controller" $name) }}
{{- $fewer := or (not $nodes) (gt (int (dig "spec" "replicas" 0 $nodes)) (int .Values.nodes)) }}
{{- $pods := dict "node" $nodes "controller" $controllers }}
{{- $replaces := false }}
{{- range $component, $set := $pods }}
{{- $now := include (printf "flotilla.%sTemplate" $component) $ | sha256sum }}
{{- if ne $now (dig "metadata" "annotations" "checksum/pods" "" ($set | default dict)) }}
{{- $replaces = true }}
{{- end }}
{{- end }}
{{- $wait := dig "waitSeconds" 120 (.Values.upgrade | default dict) | int64 }}
{{- $scale := list "admin" "scale" (printf "%s-node" $name) (int .Values.nodes | toString) }}
{{- /* If volumes are deleted with their pods, an unreachable cluster must fail the job. */}}
{{- $before := eq .Values.volumes.whenScaled "Retain" | ternary (append $scale "--if-any") $scale }}
{{- $jobs := list
  (dict "name" "scale-before-rollback" "hooks" "pre-rollback" "arguments" (and (not $nodes) $before | default $scale))
  (dict "name" "scale-after" "hooks" "post-upgrade,post-rollback" "arguments" (append $scale "--forget"))
}}
{{- if $fewer }}
{{- $jobs = prepend $jobs (dict "name" "scale-before" "hooks" "pre-upgrade" "arguments" (and (not $nodes) $before | default $scale)) }}
{{- end }}
{{- if and $replaces (gt $wait 0) }}
{{- $arguments := list "admin" "whole" "--wait" (printf "%ds" $wait) }}
{{- /* Without a ready node there is no quorum to protect. Images before 0.3.0 lack the flag and always accept that. */}}
{{- if not (or (dig "status" "readyReplicas" 0 $nodes) (regexMatch "^v?0\\.[12]\\." (toString .Values.image.tag))) }}
{{- $arguments = append $arguments "--if-any" }}
{{- end }}
{{- /* Allows time for the image pull in addition to the wait. */}}
{{- $jobs = prepend $jobs (dict "name" "upgrade-check" "hooks" "pre-upgrade" "weight" "-1" "arguments" $arguments "seconds" (add $wait 120)) }}
{{- end }}
{{- /* Before an upgrade, the pods still use their old authentication and TLS settings. */}}
{{- $access := include "flotilla.access" . }}
{{- $before := $access }}
{{- with $nodes }}
{{- $before = include "flotilla.accessBefore" . }}
{{- end }}
{{- range $jobs }}
{{- $access := eq .hooks "pre-upgrade" | ternary $before $access }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .name }}
  labels:
    {{- include "flotilla.labels" (list $ "scale") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    {{- with .weight }}
    helm.sh/hook-weight: {{ . | quote }}
    {{- end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: {{ hasKey . "seconds" | ternary 0 2 }}
  {{- if .seconds }}
  # Also bounds an unschedulable pod, whose own deadline starts only once it is scheduled.
  activeDeadlineSeconds: {{ add .seconds 60 }}
  {{- else }}
  activeDeadlineSeconds: {{ int $.Values.scaleDown.timeoutSeconds }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "flotilla.selector" (list $ "scale") | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- with .seconds }}
      # Expires before the job's deadline, which would delete the pod and its diagnostics.
      activeDeadlineSeconds: {{ . }}
      {{- end }}
      {{- include "flotilla.pod" (hasPrefix "pre" .hooks | ternary (list $ "early") (list $)) | nindent 6 }}
      containers:
        - {{- include "flotilla.command" (list $ "scale" .arguments $access) | nindent 10 }}
      {{- with include "flotilla.commandVolumes" $access }}
      {{- . | nindent 6 }}
      {{- end }}
{{- end }}
