{{- /*
Before anything changes, one job verifies that the new image can be pulled. Helm reports little more than the name of a failed
job, so the name gives the reason. An upgrade that replaces pods also requires a healthy cluster, because Kubernetes replaces them
without checking the others.

On scale-in, one job evacuates the departing nodes and another removes them from the metadata afterwards. The first also removes
departing controllers from their Raft group, and admits returning ones. An ordinary upgrade skips it, so that it does not block the
repair of a broken cluster. A rollback runs the jobs of its target revision, which cannot know at render time what will depart or
whether a later upgrade was finished, so they check at run time.

Rendering without cluster access, as Argo CD does, has the same problem: all jobs run, even before the cluster exists, and check
at run time.
*/}}
{{- $name := include "flotilla.name" . }}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-node" $name) }}
{{- $access := include "flotilla.access" . }}
{{- /* Before an upgrade, the pods still use their old authentication and TLS settings. */}}
{{- $before := $access }}
{{- $image := "" }}
{{- with $nodes }}
{{- $before = include "flotilla.accessBefore" (list $ .) }}
{{- $image = (first .spec.template.spec.containers).image }}
{{- end }}
{{- $jobs := list }}

{{- with dig "pullSeconds" 30 (.Values.upgrade | default dict) | int64 }}
{{- $hooks := eq $image (include "flotilla.image" $) | ternary "pre-rollback" "pre-upgrade,pre-rollback" }}
{{- $jobs = append $jobs (dict "name" "image-must-be-pullable" "hooks" $hooks "weight" "-2" "arguments" (list "--version") "access" "{}" "seconds" .) }}
{{- end }}

{{- $wait := dig "waitSeconds" 120 (.Values.upgrade | default dict) | int64 }}
{{- $replaces := false }}
{{- range $component := list "node" "controller" }}
{{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $name $component) }}
{{- $now := include (printf "flotilla.%sTemplate" $component) $ | sha256sum }}
{{- $replaces = or $replaces (ne $now (dig "metadata" "annotations" "checksum/pods" "" $set)) }}
{{- end }}
{{- if and $replaces (gt $wait 0) }}
{{- /* `admin health` under its old name: a rollback runs the image of an earlier release. */}}
{{- $arguments := list "admin" "whole" "--wait" (printf "%ds" $wait) }}
{{- /* Without a ready node there is no quorum to protect. Images before 0.3.0 lack the flag and always accept that. */}}
{{- if not (or (dig "status" "readyReplicas" 0 $nodes) (include "flotilla.oldImage" .)) }}
{{- $arguments = append $arguments "--if-any" }}
{{- end }}
{{- /* Allows time for an image pull on another machine in addition to the wait. */}}
{{- $jobs = append $jobs (dict "name" "upgrade-check" "hooks" "pre-upgrade" "weight" "-1" "arguments" $arguments "access" $before "seconds" (add $wait 120)) }}
{{- end }}

{{- $scale := list "admin" "scale" (printf "%s-node" $name) (int .Values.nodes | toString) }}
{{- /* If volumes are deleted with their pods, an unreachable cluster must fail the job. */}}
{{- $prepare := and (not $nodes) (eq .Values.volumes.whenScaled "Retain") | ternary (append $scale "--if-any") $scale }}
{{- /* An image before 0.3.0 cannot check its version, but the nodes reject its `admin scale` once it cannot join them. */}}
{{- $downgrades := and (include "flotilla.oldImage" .) (ne $image (include "flotilla.image" .)) (gt $wait 0) }}
{{- $controllers := printf "%s-controller=%d" $name (int .Values.controllers) }}
{{- $resizes := ne (include "flotilla.controllersBefore" . | default .Values.controllers | int) (int .Values.controllers) }}
{{- if $resizes }}
{{- /* A flag, so that an image that cannot resize the controllers fails the job. */}}
{{- $jobs = append $jobs (dict "name" "scale-before" "hooks" "pre-upgrade" "arguments" (concat $scale (list "--controllers" $controllers)) "access" $before) }}
{{- else if or (not $nodes) $downgrades (gt (int (dig "spec" "replicas" 0 $nodes)) (int .Values.nodes)) }}
{{- $jobs = append $jobs (dict "name" "scale-before" "hooks" "pre-upgrade" "arguments" $prepare "access" $before) }}
{{- end }}
{{- $jobs = append $jobs (dict "name" "scale-before-rollback" "hooks" "pre-rollback" "arguments" $prepare "access" $access) }}
{{- $jobs = append $jobs (dict "name" "scale-after" "hooks" "post-upgrade,post-rollback" "arguments" (append $scale "--forget") "access" $access) }}

{{- range $jobs }}
{{- $given := fromJson .access }}
{{- if and $given (hasPrefix "pre" .hooks) }}
{{- /* A variable rather than a flag, which images before 0.3.0 would reject. */}}
{{- $_ := set $given "environment" (append $given.environment (dict "name" "FLOTILLA_CHECK_VERSION" "value" "true")) }}
{{- end }}
{{- if hasPrefix "scale" .name }}
{{- /* Images before 0.5.0 ignore the variable. They cannot join a cluster whose controllers have changed, so the version check fails. */}}
{{- $_ := set $given "environment" (append $given.environment (dict "name" "FLOTILLA_SCALE_CONTROLLERS" "value" $controllers)) }}
{{- end }}
---
{{ include "flotilla.job" (list $ (merge (dict "commands" (dict "scale" .arguments) "access" (toJson $given)) .)) }}
{{- end }}
