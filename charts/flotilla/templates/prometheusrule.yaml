{{- if .Values.monitoring.enabled }}
{{- $of := printf "namespace=%q,job=%q" .Release.Namespace .Release.Name }}
{{- $runbook := .Values.monitoring.alerts.runbookUrl | default "docs/alerts.md" }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "flotilla.name" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "") | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: {{ include "flotilla.name" . }}
      rules:
        - alert: FlotillaGroupWithoutLeader
          expr: min(flotilla_groups{ {{- $of -}} } - flotilla_groups_with_leader{ {{- $of -}} }) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: {{ `{{ $value }} Raft group(s) have no leader; their queues reject sends` | quote }}
            runbook_url: "{{ $runbook }}#flotillagroupwithoutleader"
        - alert: FlotillaQuorumLost
          expr: max(flotilla_raft_groups_quorum_lost{ {{- $of -}} }) > 0
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: {{ `{{ $value }} Raft group(s) have lost their quorum; start their nodes, or run flotilla cluster recover` | quote }}
            runbook_url: "{{ $runbook }}#flotillaquorumlost"
        - alert: FlotillaControllersBlocked
          expr: max(flotilla_controller_blocked{ {{- $of -}} }) == 1
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: The controllers have lost their metadata or hold an old copy; rebuild them from the nodes
            runbook_url: "{{ $runbook }}#flotillacontrollersblocked"
        - alert: FlotillaControllersWithoutLeader
          # Also fires when no controller responds.
          expr: max(flotilla_controller_knows_leader{ {{- $of -}} }) == 0 or absent(flotilla_controller_knows_leader{ {{- $of -}} })
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: The controllers have no leader; messages still flow, but metadata changes fail
            runbook_url: "{{ $runbook }}#flotillacontrollerswithoutleader"
        - alert: FlotillaSilent
          expr: absent(flotilla_groups{ {{- $of -}} })
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: Prometheus cannot scrape any process; the cluster is down or unmonitored
            runbook_url: "{{ $runbook }}#flotillasilent"
        - alert: FlotillaReplicaStopped
          expr: flotilla_raft_closed{ {{- $of -}} } == 1
          labels: { severity: critical }
          annotations:
            summary: {{ `The replica of {{ $labels.group }} on {{ $labels.pod }} has stopped after a failure` | quote }}
            runbook_url: "{{ $runbook }}#flotillareplicastopped"
        - alert: FlotillaVolumeFull
          expr: flotilla_disk_full{ {{- $of -}} } == 1
          labels: { severity: critical }
          annotations:
            summary: {{ `{{ $labels.pod }} rejects sends because its volume is full` | quote }}
            runbook_url: "{{ $runbook }}#flotillavolumefull"
        - alert: FlotillaClockWrong
          expr: flotilla_clock_wrong{ {{- $of -}} } == 1
          labels: { severity: critical }
          annotations:
            summary: {{ `The clock of {{ $labels.pod }} disagrees with the other nodes` | quote }}
            runbook_url: "{{ $runbook }}#flotillaclockwrong"
        - alert: FlotillaVolumeFilling
          expr: 100 * (1 - flotilla_disk_free_bytes{ {{- $of -}} } / flotilla_disk_size_bytes{ {{- $of -}} }) > {{ .Values.monitoring.alerts.volumeUsedPercent }}
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: {{ `The volume of {{ $labels.pod }} is {{ $value | humanize }}% full` | quote }}
            runbook_url: "{{ $runbook }}#flotillavolumefilling"
        - alert: FlotillaClockInDoubt
          expr: flotilla_clock_tells_age{ {{- $of -}} } == 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} cannot confirm its clock; time-based retention is suspended` | quote }}
            runbook_url: "{{ $runbook }}#flotillaclockindoubt"
        - alert: FlotillaMemoryBudgetFull
          expr: flotilla_budget_used{ {{- $of -}} } > 0.85 * flotilla_budget_limit{ {{- $of -}} }
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} has used most of its memory for {{ $labels.budget }}, and will reject more` | quote }}
            runbook_url: "{{ $runbook }}#flotillamemorybudgetfull"
        - alert: FlotillaDeduplicationShortened
          expr: increase(flotilla_unique_keys_evicted_early_total{ {{- $of -}} }[15m]) > 0
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} lacks the memory for the configured deduplication windows; duplicates may be stored` | quote }}
            runbook_url: "{{ $runbook }}#flotilladeduplicationshortened"
        - alert: FlotillaNodeSilent
          expr: min(flotilla_nodes{ {{- $of -}} } - flotilla_nodes_living{ {{- $of -}} }) > 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $value }} node(s) are unreachable; another failure may cause a loss of quorum` | quote }}
            runbook_url: "{{ $runbook }}#flotillanodesilent"
        - alert: FlotillaTooFewReplicas
          expr: max(flotilla_raft_groups_under_replicated{ {{- $of -}} }) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $value }} Raft group(s) have fewer replicas than the policy; a lost volume may lose messages` | quote }}
            runbook_url: "{{ $runbook }}#flotillatoofewreplicas"
        - alert: FlotillaReplicaPolicyPending
          expr: max(flotilla_controller_replica_policy_pending{ {{- $of -}} }) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: A controller is configured with more replicas than the leading controller applies
            runbook_url: "{{ $runbook }}#flotillareplicapolicypending"
        - alert: FlotillaDiskOverLimit
          expr: max(flotilla_nodes_over_disk_limit{ {{- $of -}} }) > 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $value }} node(s) have a disk over its limit; they get no replicas, and reject sends or delete messages early` | quote }}
            runbook_url: "{{ $runbook }}#flotilladiskoverlimit"
        - alert: FlotillaOperationStalled
          expr: max(flotilla_operations_stalled{ {{- $of -}} }) > 0
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $value }} operation(s) make no progress; flotilla cluster health says why` | quote }}
            runbook_url: "{{ $runbook }}#flotillaoperationstalled"
        - alert: FlotillaControllersChanging
          expr: max(flotilla_controllers_changing{ {{- $of -}} }) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $value }} controller(s) have not finished joining or leaving` | quote }}
            runbook_url: "{{ $runbook }}#flotillacontrollerschanging"
        - alert: FlotillaReplicasBadlySpread
          expr: min(flotilla_raft_groups_badly_spread{ {{- $of -}} }) > 0
          for: 30m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $value }} Raft group(s) have replicas that share a machine or zone; one failure may cause a loss of quorum` | quote }}
            runbook_url: "{{ $runbook }}#flotillareplicasbadlyspread"
        - alert: FlotillaReplicaBehind
          expr: flotilla_raft_is_level{ {{- $of -}} } == 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `The replica of {{ $labels.group }} on {{ $labels.pod }} has been lagging for 15 minutes` | quote }}
            runbook_url: "{{ $runbook }}#flotillareplicabehind"
        - alert: FlotillaDiskSlow
          expr: histogram_quantile(0.99, sum by (pod, le) (rate(flotilla_flush_seconds_bucket{ {{- $of -}} }[5m]))) > 0.25
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: {{ `The p99 fsync latency on {{ $labels.pod }} is {{ $value | humanizeDuration }}, which delays sends` | quote }}
            runbook_url: "{{ $runbook }}#flotilladiskslow"
        - alert: FlotillaConsumerBehind
          # The first metric has the higher series limit. Nodes of 0.4.0 report retry topics and groups without an offset only in the second.
          expr: |-
            sum by (consumer_group, topic) (rocketmq_consumer_lag_messages{ {{- $of -}} }) > {{ int64 .Values.monitoring.alerts.consumerLag }}
            or sum by (consumer_group, topic) (flotilla_consumer_lag{ {{- $of -}} }) > {{ int64 .Values.monitoring.alerts.consumerLag }}
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: {{ `Consumer group {{ $labels.consumer_group }} is {{ $value | humanize }} messages behind on topic {{ $labels.topic }}` | quote }}
            runbook_url: "{{ $runbook }}#flotillaconsumerbehind"
        - alert: FlotillaConsumerLagOld
          expr: max by (consumer_group, topic) (rocketmq_consumer_lag_latency{ {{- $of -}} }) / 1000 > {{ .Values.monitoring.alerts.consumerLagSeconds | default 600 | int64 }}
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `Consumer group {{ $labels.consumer_group }} is {{ $value | humanizeDuration }} behind on topic {{ $labels.topic }}` | quote }}
            runbook_url: "{{ $runbook }}#flotillaconsumerlagold"
        - alert: FlotillaDeadLetters
          {{- $dead := printf "rocketmq_send_to_dlq_messages_total{%s}" $of }}
          # A series starts with its first dead letter, which increase() misses. So a series that is new or was reset counts
          # in full. If its node was not scraped 10 minutes ago, the last value before that is subtracted.
          expr: |-
            sum by (consumer_group, topic) (
              last_over_time({{ $dead }}[10m]) - (
                {{ $dead }} offset 10m
                or last_over_time({{ $dead }}[1h] offset 10m)
                unless on (instance) rocketmq_topic_number{ {{- $of -}} } offset 10m
              ) >= 0
              or last_over_time({{ $dead }}[10m])
            ) > {{ .Values.monitoring.alerts.deadLetters | default 0 | int64 }}
          labels: { severity: warning }
          annotations:
            summary: {{ `Consumer group {{ $labels.consumer_group }} has {{ $value | humanize }} new dead letter(s) from topic {{ $labels.topic }}` | quote }}
            runbook_url: "{{ $runbook }}#flotilladeadletters"
        - alert: FlotillaTransactionsUndecided
          expr: max by (topic) (flotilla_half_message_age_seconds{ {{- $of -}} }) > {{ .Values.monitoring.alerts.transactionAgeSeconds | default 600 | int64 }}
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `A transaction on topic {{ $labels.topic }} has been undecided for {{ $value | humanizeDuration }}` | quote }}
            runbook_url: "{{ $runbook }}#flotillatransactionsundecided"
        - alert: FlotillaConsumerLagIncomplete
          expr: flotilla_consumer_lag_omitted_groups{ {{- $of -}} } > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} omits {{ $value | humanize }} consumer group(s) from flotilla_consumer_lag` | quote }}
            runbook_url: "{{ $runbook }}#flotillaconsumerlagincomplete"
        - alert: FlotillaMetricsIncomplete
          expr: flotilla_omitted_backlogs{ {{- $of -}} } > 0 or increase(flotilla_uncounted_traffic_total{ {{- $of -}} }[30m]) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} has reached a limit of the metrics by topic and consumer group; alerts may miss lag or dead letters` | quote }}
            runbook_url: "{{ $runbook }}#flotillametricsincomplete"
        - alert: FlotillaCertificateEnds
          expr: flotilla_certificate_end_timestamp_seconds{ {{- $of -}} } - time() < 14 * 86400
          labels: { severity: warning }
          annotations:
            summary: {{ `The {{ $labels.of }} certificate of {{ $labels.pod }} expires in {{ $value | humanizeDuration }}` | quote }}
            runbook_url: "{{ $runbook }}#flotillacertificateends"
        - alert: FlotillaConnectionsRefused
          expr: increase(flotilla_connections_refused_total{ {{- $of -}} }[10m]) > 0
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} has reached its connection limit and is rejecting clients` | quote }}
            runbook_url: "{{ $runbook }}#flotillaconnectionsrefused"
        - alert: FlotillaCompactionFailing
          expr: increase(flotilla_compaction_errors_total{ {{- $of -}} }[5m]) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `{{ $labels.pod }} keeps failing to compact a queue, so its log grows` | quote }}
            runbook_url: "{{ $runbook }}#flotillacompactionfailing"
        - alert: FlotillaTaskFailing
          expr: flotilla_task_failing{ {{- $of -}} } > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `The background task {{ $labels.task }} keeps failing on {{ $labels.pod }}` | quote }}
            runbook_url: "{{ $runbook }}#flotillataskfailing"
        - alert: FlotillaLinkDown
          expr: min by (link) (flotilla_link_up{ {{- $of -}} }) == 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `Link {{ $labels.link }} cannot copy from its source` | quote }}
            runbook_url: "{{ $runbook }}#flotillalinkdown"
        - alert: FlotillaLinkBehind
          expr: max by (link) (flotilla_link_lag_seconds{ {{- $of -}} }) > {{ .Values.monitoring.alerts.linkLagSeconds | default 60 | int64 }}
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: {{ `Link {{ $labels.link }} is {{ $value | humanizeDuration }} behind its source` | quote }}
            runbook_url: "{{ $runbook }}#flotillalinkbehind"
        - alert: FlotillaLinkDiverged
          expr: max by (link) (flotilla_link_diverged{ {{- $of -}} }) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: {{ `The source of link {{ $labels.link }} no longer has what was copied; the mirror has stopped` | quote }}
            runbook_url: "{{ $runbook }}#flotillalinkdiverged"
        - alert: FlotillaLinkSkippedMessages
          expr: sum by (link) (increase(flotilla_link_skipped_messages_total{ {{- $of -}} }[10m])) > 0
          labels: { severity: critical }
          annotations:
            summary: {{ `The source of link {{ $labels.link }} removed messages before they were copied` | quote }}
            runbook_url: "{{ $runbook }}#flotillalinkskippedmessages"
        - alert: FlotillaLinkLateMessages
          expr: sum by (link) (increase(flotilla_link_late_messages_total{ {{- $of -}} }[10m])) > 0
          labels: { severity: warning }
          annotations:
            summary: {{ `Messages still arrive at the source of link {{ $labels.link }} after the promotion` | quote }}
            runbook_url: "{{ $runbook }}#flotillalinklatemessages"
        - alert: FlotillaLinkGroupOnBothSides
          expr: max by (link) (flotilla_link_groups_on_both_sides{ {{- $of -}} }) > 0
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: {{ `A consumer group of link {{ $labels.link }} consumes in both clusters` | quote }}
            runbook_url: "{{ $runbook }}#flotillalinkgrouponbothsides"
        {{- if (.Values.backup).enabled }}
        - alert: FlotillaBackupOld
          expr: max(flotilla_backup_age_seconds{ {{- $of -}} }) > {{ .Values.monitoring.alerts.backupAgeSeconds | default 900 | int64 }}
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: {{ `The newest restore point is {{ $value | humanizeDuration }} old` | quote }}
            runbook_url: "{{ $runbook }}#flotillabackupold"
        {{- end }}
        {{- if .Values.storage.url }}
        - alert: FlotillaStorageConflict
          expr: max(flotilla_storage_state{ {{- $of -}} ,state="conflict"}) == 1
          labels: { severity: critical }
          annotations:
            summary: A copy of this cluster writes to the same storage; uploads and deletions have stopped
            runbook_url: "{{ $runbook }}#flotillastorageconflict"
        - alert: FlotillaStorageErrors
          expr: sum by (pod, result) (rate(flotilla_storage_requests_total{ {{- $of -}} ,result!~"ok|missing"}[10m])) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `Requests from {{ $labels.pod }} to the storage keep failing as {{ $labels.result }}` | quote }}
            runbook_url: "{{ $runbook }}#flotillastorageerrors"
        - alert: FlotillaTieringBehind
          expr: max by (group) (flotilla_tiering_lag_seconds{ {{- $of -}} }) > 1800
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: {{ `Raft group {{ $labels.group }} does not move its tiered messages to the storage in time` | quote }}
            runbook_url: "{{ $runbook }}#flotillatieringbehind"
        - alert: FlotillaTieredMessagesMissing
          expr: max by (group) (flotilla_tiered_topics_incomplete{ {{- $of -}} }) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: {{ `The storage lacks tiered messages of Raft group {{ $labels.group }}; flotilla storage status names the object` | quote }}
            runbook_url: "{{ $runbook }}#flotillatieredmessagesmissing"
        - alert: FlotillaRestoreUnfinished
          expr: max(flotilla_restore_unfinished{ {{- $of -}} }) == 1
          for: 6h
          labels: { severity: warning }
          annotations:
            summary: Retention is suspended until flotilla restore finish
            runbook_url: "{{ $runbook }}#flotillarestoreunfinished"
        {{- end }}
{{- end }}
