# `helm test`: runs `admin health --strict`, creates a topic, sends and consumes a message, and deletes the topic.
{{- $topic := printf "%s-helm-test" (include "flotilla.name" .) }}
{{- $server := printf "%s.%s.svc.%s:9876" (include "flotilla.name" .) .Release.Namespace .Values.clusterDomain }}
{{- $access := include "flotilla.access" . }}
{{- /* A variable rather than the flag, and the command's old name: after a rollback, an earlier image runs the test. */}}
{{- $strict := fromJson $access }}
{{- $_ := set $strict "environment" (append $strict.environment (dict "name" "FLOTILLA_HEALTH_STRICT" "value" "true")) }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "flotilla.name" . }}-test
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "test") | nindent 4 }}
    {{- with (.Values.jobs).podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with (.Values.jobs).podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  restartPolicy: Never
  {{- include "flotilla.pod" (list .) | nindent 2 }}
  initContainers:
    - {{- include "flotilla.command" (list . "health" (list "admin" "whole" "--wait" "120s") (toJson $strict)) | nindent 6 }}
    - {{- include "flotilla.command" (list . "topic" (list "admin" "topics" $topic "--put" "--queues" "3") $access) | nindent 6 }}
    - {{- include "flotilla.command" (list . "send" (list "produce" "--server" $server "--topic" $topic "--body" "it works") $access) | nindent 6 }}
    - {{- include "flotilla.command" (list . "consume" (list "consume" "--server" $server "--topic" $topic "--group" $topic "--from" "first" "--count" "1") $access) | nindent 6 }}
  containers:
    - {{- include "flotilla.command" (list . "delete" (list "admin" "topics" $topic "--delete") $access) | nindent 6 }}
  {{- with include "flotilla.commandPod" (list . $access) }}
  {{- . | trim | nindent 2 }}
  {{- end }}
