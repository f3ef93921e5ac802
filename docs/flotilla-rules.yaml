  groups:
    - name: flotilla
      rules:
        - alert: FlotillaGroupWithoutLeader
          expr: min(flotilla_groups{namespace="flotilla",job="flotilla"} - flotilla_groups_with_leader{namespace="flotilla",job="flotilla"}) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "{{ $value }} Raft group(s) have no leader; their queues reject sends"
            runbook_url: "docs/alerts.md#flotillagroupwithoutleader"
        - alert: FlotillaQuorumLost
          expr: max(flotilla_raft_groups_quorum_lost{namespace="flotilla",job="flotilla"}) > 0
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: "{{ $value }} Raft group(s) have lost their quorum; start their nodes, or run flotilla cluster recover"
            runbook_url: "docs/alerts.md#flotillaquorumlost"
        - alert: FlotillaControllersBlocked
          expr: max(flotilla_controller_blocked{namespace="flotilla",job="flotilla"}) == 1
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: The controllers have lost their metadata or hold an old copy; rebuild them from the nodes
            runbook_url: "docs/alerts.md#flotillacontrollersblocked"
        - alert: FlotillaControllersWithoutLeader
          # Also fires when no controller responds.
          expr: max(flotilla_controller_knows_leader{namespace="flotilla",job="flotilla"}) == 0 or absent(flotilla_controller_knows_leader{namespace="flotilla",job="flotilla"})
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: The controllers have no leader; messages still flow, but metadata changes fail
            runbook_url: "docs/alerts.md#flotillacontrollerswithoutleader"
        - alert: FlotillaSilent
          expr: absent(flotilla_groups{namespace="flotilla",job="flotilla"})
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: Prometheus cannot scrape any process; the cluster is down or unmonitored
            runbook_url: "docs/alerts.md#flotillasilent"
        - alert: FlotillaReplicaStopped
          expr: flotilla_raft_closed{namespace="flotilla",job="flotilla"} == 1
          labels: { severity: critical }
          annotations:
            summary: "The replica of {{ $labels.group }} on {{ $labels.pod }} has stopped after a failure"
            runbook_url: "docs/alerts.md#flotillareplicastopped"
        - alert: FlotillaVolumeFull
          expr: flotilla_disk_full{namespace="flotilla",job="flotilla"} == 1
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.pod }} rejects sends because its volume is full"
            runbook_url: "docs/alerts.md#flotillavolumefull"
        - alert: FlotillaClockWrong
          expr: flotilla_clock_wrong{namespace="flotilla",job="flotilla"} == 1
          labels: { severity: critical }
          annotations:
            summary: "The clock of {{ $labels.pod }} disagrees with the other nodes"
            runbook_url: "docs/alerts.md#flotillaclockwrong"
        - alert: FlotillaVolumeFilling
          expr: 100 * (1 - flotilla_disk_free_bytes{namespace="flotilla",job="flotilla"} / flotilla_disk_size_bytes{namespace="flotilla",job="flotilla"}) > 80
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "The volume of {{ $labels.pod }} is {{ $value | humanize }}% full"
            runbook_url: "docs/alerts.md#flotillavolumefilling"
        - alert: FlotillaClockInDoubt
          expr: flotilla_clock_tells_age{namespace="flotilla",job="flotilla"} == 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} cannot confirm its clock; time-based retention is suspended"
            runbook_url: "docs/alerts.md#flotillaclockindoubt"
        - alert: FlotillaMemoryBudgetFull
          expr: flotilla_budget_used{namespace="flotilla",job="flotilla"} > 0.85 * flotilla_budget_limit{namespace="flotilla",job="flotilla"}
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} has used most of its memory for {{ $labels.budget }}, and will reject more"
            runbook_url: "docs/alerts.md#flotillamemorybudgetfull"
        - alert: FlotillaDeduplicationShortened
          expr: increase(flotilla_unique_keys_evicted_early_total{namespace="flotilla",job="flotilla"}[15m]) > 0
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} lacks the memory for the configured deduplication windows; duplicates may be stored"
            runbook_url: "docs/alerts.md#flotilladeduplicationshortened"
        - alert: FlotillaNodeSilent
          expr: min(flotilla_nodes{namespace="flotilla",job="flotilla"} - flotilla_nodes_living{namespace="flotilla",job="flotilla"}) > 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $value }} node(s) are unreachable; another failure may cause a loss of quorum"
            runbook_url: "docs/alerts.md#flotillanodesilent"
        - alert: FlotillaTooFewReplicas
          expr: max(flotilla_raft_groups_under_replicated{namespace="flotilla",job="flotilla"}) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $value }} Raft group(s) have fewer replicas than the policy; a lost volume may lose messages"
            runbook_url: "docs/alerts.md#flotillatoofewreplicas"
        - alert: FlotillaReplicaPolicyPending
          expr: max(flotilla_controller_replica_policy_pending{namespace="flotilla",job="flotilla"}) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: A controller is configured with more replicas than the leading controller applies
            runbook_url: "docs/alerts.md#flotillareplicapolicypending"
        - alert: FlotillaDiskOverLimit
          expr: max(flotilla_nodes_over_disk_limit{namespace="flotilla",job="flotilla"}) > 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $value }} node(s) have a disk over its limit; they get no replicas, and reject sends or delete messages early"
            runbook_url: "docs/alerts.md#flotilladiskoverlimit"
        - alert: FlotillaOperationStalled
          expr: max(flotilla_operations_stalled{namespace="flotilla",job="flotilla"}) > 0
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "{{ $value }} operation(s) make no progress; flotilla cluster health says why"
            runbook_url: "docs/alerts.md#flotillaoperationstalled"
        - alert: FlotillaControllersChanging
          expr: max(flotilla_controllers_changing{namespace="flotilla",job="flotilla"}) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $value }} controller(s) have not finished joining or leaving"
            runbook_url: "docs/alerts.md#flotillacontrollerschanging"
        - alert: FlotillaReplicasBadlySpread
          expr: min(flotilla_raft_groups_badly_spread{namespace="flotilla",job="flotilla"}) > 0
          for: 30m
          labels: { severity: warning }
          annotations:
            summary: "{{ $value }} Raft group(s) have replicas that share a machine or zone; one failure may cause a loss of quorum"
            runbook_url: "docs/alerts.md#flotillareplicasbadlyspread"
        - alert: FlotillaReplicaBehind
          expr: flotilla_raft_is_level{namespace="flotilla",job="flotilla"} == 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "The replica of {{ $labels.group }} on {{ $labels.pod }} has been lagging for 15 minutes"
            runbook_url: "docs/alerts.md#flotillareplicabehind"
        - alert: FlotillaDiskSlow
          expr: histogram_quantile(0.99, sum by (pod, le) (rate(flotilla_flush_seconds_bucket{namespace="flotilla",job="flotilla"}[5m]))) > 0.25
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "The p99 fsync latency on {{ $labels.pod }} is {{ $value | humanizeDuration }}, which delays sends"
            runbook_url: "docs/alerts.md#flotilladiskslow"
        - alert: FlotillaConsumerBehind
          # The first metric has the higher series limit. Nodes of 0.4.0 report retry topics and groups without an offset only in the second.
          expr: |-
            sum by (consumer_group, topic) (rocketmq_consumer_lag_messages{namespace="flotilla",job="flotilla"}) > 100000
            or sum by (consumer_group, topic) (flotilla_consumer_lag{namespace="flotilla",job="flotilla"}) > 100000
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "Consumer group {{ $labels.consumer_group }} is {{ $value | humanize }} messages behind on topic {{ $labels.topic }}"
            runbook_url: "docs/alerts.md#flotillaconsumerbehind"
        - alert: FlotillaConsumerLagOld
          expr: max by (consumer_group, topic) (rocketmq_consumer_lag_latency{namespace="flotilla",job="flotilla"}) / 1000 > 600
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "Consumer group {{ $labels.consumer_group }} is {{ $value | humanizeDuration }} behind on topic {{ $labels.topic }}"
            runbook_url: "docs/alerts.md#flotillaconsumerlagold"
        - alert: FlotillaDeadLetters
          # A series starts with its first dead letter, which increase() misses. So a series that is new or was reset counts
          # in full. If its node was not scraped 10 minutes ago, the last value before that is subtracted.
          expr: |-
            sum by (consumer_group, topic) (
              last_over_time(rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla"}[10m]) - (
                rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla"} offset 10m
                or last_over_time(rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla"}[1h] offset 10m)
                unless on (instance) rocketmq_topic_number{namespace="flotilla",job="flotilla"} offset 10m
              ) >= 0
              or last_over_time(rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla"}[10m])
            ) > 0
          labels: { severity: warning }
          annotations:
            summary: "Consumer group {{ $labels.consumer_group }} has {{ $value | humanize }} new dead letter(s) from topic {{ $labels.topic }}"
            runbook_url: "docs/alerts.md#flotilladeadletters"
        - alert: FlotillaTransactionsUndecided
          expr: max by (topic) (flotilla_half_message_age_seconds{namespace="flotilla",job="flotilla"}) > 600
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "A transaction on topic {{ $labels.topic }} has been undecided for {{ $value | humanizeDuration }}"
            runbook_url: "docs/alerts.md#flotillatransactionsundecided"
        - alert: FlotillaConsumerLagIncomplete
          expr: flotilla_consumer_lag_omitted_groups{namespace="flotilla",job="flotilla"} > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} omits {{ $value | humanize }} consumer group(s) from flotilla_consumer_lag"
            runbook_url: "docs/alerts.md#flotillaconsumerlagincomplete"
        - alert: FlotillaMetricsIncomplete
          expr: flotilla_omitted_backlogs{namespace="flotilla",job="flotilla"} > 0 or increase(flotilla_uncounted_traffic_total{namespace="flotilla",job="flotilla"}[30m]) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} has reached a limit of the metrics by topic and consumer group; alerts may miss lag or dead letters"
            runbook_url: "docs/alerts.md#flotillametricsincomplete"
        - alert: FlotillaCertificateEnds
          expr: flotilla_certificate_end_timestamp_seconds{namespace="flotilla",job="flotilla"} - time() < 14 * 86400
          labels: { severity: warning }
          annotations:
            summary: "The {{ $labels.of }} certificate of {{ $labels.pod }} expires in {{ $value | humanizeDuration }}"
            runbook_url: "docs/alerts.md#flotillacertificateends"
        - alert: FlotillaConnectionsRefused
          expr: increase(flotilla_connections_refused_total{namespace="flotilla",job="flotilla"}[10m]) > 0
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} has reached its connection limit and is rejecting clients"
            runbook_url: "docs/alerts.md#flotillaconnectionsrefused"
        - alert: FlotillaCompactionFailing
          expr: increase(flotilla_compaction_errors_total{namespace="flotilla",job="flotilla"}[5m]) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.pod }} keeps failing to compact a queue, so its log grows"
            runbook_url: "docs/alerts.md#flotillacompactionfailing"
        - alert: FlotillaTaskFailing
          expr: flotilla_task_failing{namespace="flotilla",job="flotilla"} > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "The background task {{ $labels.task }} keeps failing on {{ $labels.pod }}"
            runbook_url: "docs/alerts.md#flotillataskfailing"
        - alert: FlotillaLinkDown
          expr: min by (link) (flotilla_link_up{namespace="flotilla",job="flotilla"}) == 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "Link {{ $labels.link }} cannot copy from its source"
            runbook_url: "docs/alerts.md#flotillalinkdown"
        - alert: FlotillaLinkBehind
          expr: max by (link) (flotilla_link_lag_seconds{namespace="flotilla",job="flotilla"}) > 60
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "Link {{ $labels.link }} is {{ $value | humanizeDuration }} behind its source"
            runbook_url: "docs/alerts.md#flotillalinkbehind"
        - alert: FlotillaLinkDiverged
          expr: max by (link) (flotilla_link_diverged{namespace="flotilla",job="flotilla"}) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "The source of link {{ $labels.link }} no longer has what was copied; the mirror has stopped"
            runbook_url: "docs/alerts.md#flotillalinkdiverged"
        - alert: FlotillaLinkSkippedMessages
          expr: sum by (link) (increase(flotilla_link_skipped_messages_total{namespace="flotilla",job="flotilla"}[10m])) > 0
          labels: { severity: critical }
          annotations:
            summary: "The source of link {{ $labels.link }} removed messages before they were copied"
            runbook_url: "docs/alerts.md#flotillalinkskippedmessages"
        - alert: FlotillaLinkLateMessages
          expr: sum by (link) (increase(flotilla_link_late_messages_total{namespace="flotilla",job="flotilla"}[10m])) > 0
          labels: { severity: warning }
          annotations:
            summary: "Messages still arrive at the source of link {{ $labels.link }} after the promotion"
            runbook_url: "docs/alerts.md#flotillalinklatemessages"
        - alert: FlotillaLinkGroupOnBothSides
          expr: max by (link) (flotilla_link_groups_on_both_sides{namespace="flotilla",job="flotilla"}) > 0
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: "A consumer group of link {{ $labels.link }} consumes in both clusters"
            runbook_url: "docs/alerts.md#flotillalinkgrouponbothsides"
        - alert: FlotillaBackupOld
          expr: max(flotilla_backup_age_seconds{namespace="flotilla",job="flotilla"}) > 900
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: "The newest restore point is {{ $value | humanizeDuration }} old"
            runbook_url: "docs/alerts.md#flotillabackupold"
        - alert: FlotillaStorageConflict
          expr: max(flotilla_storage_state{namespace="flotilla",job="flotilla",state="conflict"}) == 1
          labels: { severity: critical }
          annotations:
            summary: A copy of this cluster writes to the same storage; uploads and deletions have stopped
            runbook_url: "docs/alerts.md#flotillastorageconflict"
        - alert: FlotillaStorageErrors
          expr: sum by (pod, result) (rate(flotilla_storage_requests_total{namespace="flotilla",job="flotilla",result!~"ok|missing"}[10m])) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "Requests from {{ $labels.pod }} to the storage keep failing as {{ $labels.result }}"
            runbook_url: "docs/alerts.md#flotillastorageerrors"
        - alert: FlotillaTieringBehind
          expr: max by (group) (flotilla_tiering_lag_seconds{namespace="flotilla",job="flotilla"}) > 1800
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "Raft group {{ $labels.group }} does not move its tiered messages to the storage in time"
            runbook_url: "docs/alerts.md#flotillatieringbehind"
        - alert: FlotillaTieredMessagesMissing
          expr: max by (group) (flotilla_tiered_topics_incomplete{namespace="flotilla",job="flotilla"}) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "The storage lacks tiered messages of Raft group {{ $labels.group }}; flotilla storage status names the object"
            runbook_url: "docs/alerts.md#flotillatieredmessagesmissing"
        - alert: FlotillaRestoreUnfinished
          expr: max(flotilla_restore_unfinished{namespace="flotilla",job="flotilla"}) == 1
          for: 6h
          labels: { severity: warning }
          annotations:
            summary: Retention is suspended until flotilla restore finish
            runbook_url: "docs/alerts.md#flotillarestoreunfinished"
