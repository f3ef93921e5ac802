# Tests of the alerts with their default thresholds, for `promtool test rules`. A check without `exp_alerts` expects no alert.
rule_files: [flotilla-rules.yaml]
evaluation_interval: 1m
tests:
  - name: the age of the lag is the maximum over the nodes, in milliseconds
    interval: 1m
    input_series:
      - series: 'rocketmq_consumer_lag_latency{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 900000x10
      - series: 'rocketmq_consumer_lag_latency{namespace="flotilla",job="flotilla",instance="b",consumer_group="g",topic="t"}'
        values: 60000x10
      - series: 'rocketmq_consumer_lag_latency{namespace="flotilla",job="flotilla",instance="a",consumer_group="timely",topic="t"}'
        values: 400000x10
      - series: 'rocketmq_consumer_lag_latency{namespace="flotilla",job="flotilla",instance="b",consumer_group="timely",topic="t"}'
        values: 400000x10
    alert_rule_test:
      - { eval_time: 4m, alertname: FlotillaConsumerLagOld }
      - eval_time: 6m
        alertname: FlotillaConsumerLagOld
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g is 15m 0s behind on topic t
              runbook_url: docs/alerts.md#flotillaconsumerlagold

  - name: lag counts in full although flotilla_consumer_lag omits queues
    interval: 1m
    input_series:
      - series: 'rocketmq_consumer_lag_messages{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 60000x12
      - series: 'rocketmq_consumer_lag_messages{namespace="flotilla",job="flotilla",instance="b",consumer_group="g",topic="t"}'
        values: 60000x12
      - series: 'flotilla_consumer_lag{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 30000x12
    alert_rule_test:
      - eval_time: 11m
        alertname: FlotillaConsumerBehind
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g is 120k messages behind on topic t
              runbook_url: docs/alerts.md#flotillaconsumerbehind

  - name: lag that only flotilla_consumer_lag has counts too
    interval: 1m
    input_series:
      - series: 'rocketmq_consumer_lag_messages{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 0x12
      - series: 'flotilla_consumer_lag{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 200000x12
    alert_rule_test:
      - eval_time: 11m
        alertname: FlotillaConsumerBehind
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g is 200k messages behind on topic t
              runbook_url: docs/alerts.md#flotillaconsumerbehind

  - name: the first dead letter fires, and so do later ones
    interval: 1m
    input_series:
      - series: 'rocketmq_topic_number{namespace="flotilla",job="flotilla",instance="a"}'
        values: 1x50
      - series: 'rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: _x15 1x19 4x15
    alert_rule_test:
      - { eval_time: 14m, alertname: FlotillaDeadLetters }
      - eval_time: 15m
        alertname: FlotillaDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g has 1 new dead letter(s) from topic t
              runbook_url: docs/alerts.md#flotilladeadletters
      - eval_time: 24m
        alertname: FlotillaDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g has 1 new dead letter(s) from topic t
              runbook_url: docs/alerts.md#flotilladeadletters
      - { eval_time: 26m, alertname: FlotillaDeadLetters }
      - eval_time: 36m
        alertname: FlotillaDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g has 3 new dead letter(s) from topic t
              runbook_url: docs/alerts.md#flotilladeadletters
      - { eval_time: 46m, alertname: FlotillaDeadLetters }

  - name: after a failover only the dead letters of the new leader count
    interval: 1m
    input_series:
      - series: 'rocketmq_topic_number{namespace="flotilla",job="flotilla",instance="a"}'
        values: 1x19 stale
      - series: 'rocketmq_topic_number{namespace="flotilla",job="flotilla",instance="b"}'
        values: 1x40
      - series: 'rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 7x19 stale
      - series: 'rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla",instance="b",consumer_group="g",topic="t"}'
        values: _x22 1x18
    alert_rule_test:
      - { eval_time: 21m, alertname: FlotillaDeadLetters }
      - eval_time: 23m
        alertname: FlotillaDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g has 1 new dead letter(s) from topic t
              runbook_url: docs/alerts.md#flotilladeadletters
      - { eval_time: 33m, alertname: FlotillaDeadLetters }

  - name: a restarted node counts from 0
    interval: 1m
    input_series:
      - series: 'rocketmq_topic_number{namespace="flotilla",job="flotilla",instance="a"}'
        values: 1x19 stale 1x50
      - series: 'rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 7x19 stale _x2 2x47
    alert_rule_test:
      - { eval_time: 22m, alertname: FlotillaDeadLetters }
      - eval_time: 24m
        alertname: FlotillaDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g has 2 new dead letter(s) from topic t
              runbook_url: docs/alerts.md#flotilladeadletters
      - { eval_time: 34m, alertname: FlotillaDeadLetters }

  - name: a restarted node reaches its old count
    interval: 1m
    input_series:
      - series: 'rocketmq_topic_number{namespace="flotilla",job="flotilla",instance="a"}'
        values: 1x19 stale 1x40
      - series: 'rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 1x19 stale _x19 1x20
    alert_rule_test:
      - { eval_time: 39m, alertname: FlotillaDeadLetters }
      - eval_time: 41m
        alertname: FlotillaDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, consumer_group: g, topic: t }
            exp_annotations:
              summary: Consumer group g has 1 new dead letter(s) from topic t
              runbook_url: docs/alerts.md#flotilladeadletters
      - { eval_time: 51m, alertname: FlotillaDeadLetters }

  - name: failed scrapes do not make old dead letters new
    interval: 1m
    input_series:
      - series: 'rocketmq_topic_number{namespace="flotilla",job="flotilla",instance="a"}'
        values: 1x19 stale _x19 1x20
      - series: 'rocketmq_send_to_dlq_messages_total{namespace="flotilla",job="flotilla",instance="a",consumer_group="g",topic="t"}'
        values: 7x19 stale _x19 7x20
    alert_rule_test:
      - { eval_time: 21m, alertname: FlotillaDeadLetters }
      - { eval_time: 31m, alertname: FlotillaDeadLetters }
      - { eval_time: 41m, alertname: FlotillaDeadLetters }
      - { eval_time: 49m, alertname: FlotillaDeadLetters }
      - { eval_time: 51m, alertname: FlotillaDeadLetters }

  - name: the oldest transaction of a topic fires until it is decided
    interval: 1m
    input_series:
      - series: 'flotilla_half_message_age_seconds{namespace="flotilla",job="flotilla",instance="a",topic="t"}'
        values: 540+60x9 stale
      - series: 'flotilla_half_message_age_seconds{namespace="flotilla",job="flotilla",instance="b",topic="t"}'
        values: 500x12
    alert_rule_test:
      - { eval_time: 6m, alertname: FlotillaTransactionsUndecided }
      - eval_time: 8m
        alertname: FlotillaTransactionsUndecided
        exp_alerts:
          - exp_labels: { severity: warning, topic: t }
            exp_annotations:
              summary: A transaction on topic t has been undecided for 17m 0s
              runbook_url: docs/alerts.md#flotillatransactionsundecided
      - { eval_time: 11m, alertname: FlotillaTransactionsUndecided }

  - name: omitted queues are tolerated, and omitted groups are not
    interval: 1m
    input_series:
      - series: 'flotilla_consumer_lag_omitted_series{namespace="flotilla",job="flotilla",pod="a"}'
        values: 500x20
      - series: 'flotilla_consumer_lag_omitted_groups{namespace="flotilla",job="flotilla",pod="a"}'
        values: 0x20
      - series: 'flotilla_consumer_lag_omitted_groups{namespace="flotilla",job="flotilla",pod="b"}'
        values: 2x20
    alert_rule_test:
      - eval_time: 16m
        alertname: FlotillaConsumerLagIncomplete
        exp_alerts:
          - exp_labels: { severity: warning, namespace: flotilla, job: flotilla, pod: b }
            exp_annotations:
              summary: b omits 2 consumer group(s) from flotilla_consumer_lag
              runbook_url: docs/alerts.md#flotillaconsumerlagincomplete

  - name: either limit of the metrics by topic fires
    interval: 1m
    input_series:
      - series: 'flotilla_omitted_backlogs{namespace="flotilla",job="flotilla",pod="a"}'
        values: 3x19 0x50
      - series: 'flotilla_uncounted_traffic_total{namespace="flotilla",job="flotilla",pod="b"}'
        values: 0x19 9x50
    alert_rule_test:
      - eval_time: 16m
        alertname: FlotillaMetricsIncomplete
        exp_alerts:
          - exp_labels: { severity: warning, namespace: flotilla, job: flotilla, pod: a }
            exp_annotations:
              summary: a has reached a limit of the metrics by topic and consumer group; alerts may miss lag or dead letters
              runbook_url: docs/alerts.md#flotillametricsincomplete
      - eval_time: 40m
        alertname: FlotillaMetricsIncomplete
        exp_alerts:
          - exp_labels: { severity: warning, namespace: flotilla, job: flotilla, pod: b }
            exp_annotations:
              summary: b has reached a limit of the metrics by topic and consumer group; alerts may miss lag or dead letters
              runbook_url: docs/alerts.md#flotillametricsincomplete
      - { eval_time: 55m, alertname: FlotillaMetricsIncomplete }

  - name: a warning fires once it has lasted, although a restarted process does not see it yet
    interval: 1m
    input_series:
      - series: 'flotilla_raft_groups_under_replicated{namespace="flotilla",job="flotilla",instance="a"}'
        values: 2x16
      - series: 'flotilla_raft_groups_under_replicated{namespace="flotilla",job="flotilla",instance="b"}'
        values: 0x16
      - series: 'flotilla_nodes_over_disk_limit{namespace="flotilla",job="flotilla",instance="a"}'
        values: 2x16
      - series: 'flotilla_nodes_over_disk_limit{namespace="flotilla",job="flotilla",instance="b"}'
        values: 0x16
      - series: 'flotilla_operations_stalled{namespace="flotilla",job="flotilla",instance="a"}'
        values: 2x16
      - series: 'flotilla_operations_stalled{namespace="flotilla",job="flotilla",instance="b"}'
        values: 0x16
      - series: 'flotilla_controllers_changing{namespace="flotilla",job="flotilla",instance="a"}'
        values: 2x16
      - series: 'flotilla_controller_replica_policy_pending{namespace="flotilla",job="flotilla",instance="a"}'
        values: 1x16
      - series: 'flotilla_controller_replica_policy_pending{namespace="flotilla",job="flotilla",instance="b"}'
        values: 0x16
    alert_rule_test:
      - { eval_time: 14m, alertname: FlotillaReplicaPolicyPending }
      - eval_time: 15m
        alertname: FlotillaReplicaPolicyPending
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A controller is configured with more replicas than the leading controller applies
              runbook_url: docs/alerts.md#flotillareplicapolicypending
      - { eval_time: 14m, alertname: FlotillaControllersChanging }
      - eval_time: 15m
        alertname: FlotillaControllersChanging
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: 2 controller(s) have not finished joining or leaving
              runbook_url: docs/alerts.md#flotillacontrollerschanging
      - { eval_time: 14m, alertname: FlotillaTooFewReplicas }
      - eval_time: 15m
        alertname: FlotillaTooFewReplicas
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: 2 Raft group(s) have fewer replicas than the policy; a lost volume may lose messages
              runbook_url: docs/alerts.md#flotillatoofewreplicas
      - { eval_time: 4m, alertname: FlotillaDiskOverLimit }
      - eval_time: 5m
        alertname: FlotillaDiskOverLimit
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: 2 node(s) have a disk over its limit; they get no replicas, and reject sends or delete messages early
              runbook_url: docs/alerts.md#flotilladiskoverlimit
      - { eval_time: 9m, alertname: FlotillaOperationStalled }
      - eval_time: 10m
        alertname: FlotillaOperationStalled
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: 2 operation(s) make no progress; flotilla cluster health says why
              runbook_url: docs/alerts.md#flotillaoperationstalled
