# promtool test rules deploy/tests/rules.yaml
#
# The cluster has the nodes a, b and c, and a is the leader. Each test injects a fault and lists all alerts that must fire.
rule_files: [../chart/trellis/files/rules.yaml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster, whose leader changes once, is left in peace
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_build_info{job="q", instance="b", version="1"}', values: 1x480}
      - {series: 'trellis_ready{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_raft_has_leader{job="q", instance="a"}', values: 1x100 0 1x379}
      - {series: 'trellis_raft_is_leader{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_raft_is_leader{job="q", instance="b"}', values: 0x480}
      - {series: 'trellis_raft_term{job="q", instance="a"}', values: 1x100 2x379}
      - {series: 'trellis_raft_voters{job="q", instance="a"}', values: 3x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="b"}', values: 1x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="c"}', values: 1x480}
      # The alerts ignore what a follower reports about its peers.
      - {series: 'trellis_peer_present{job="q", instance="b", peer="c"}', values: 0x480}
      - {series: 'trellis_storage_disk_free_bytes{job="q", instance="a"}', values: 500x480}
      - {series: 'trellis_storage_disk_total_bytes{job="q", instance="a"}', values: 1000x480}
      - {series: 'trellis_puts_refused{job="q", instance="a"}', values: 0x480}
      - {series: 'trellis_quarantined{job="q", instance="a"}', values: 0x480}
      - {series: 'trellis_digest_mismatches_total{job="q", instance="a"}', values: 0x480}
      - {series: 'trellis_raft_replication_lag_entries{job="q", instance="a", peer="b"}', values: 9x480}
      - {series: 'trellis_log_sync_seconds_bucket{job="q", instance="a", le="0.0256"}', values: 0+100x480}
      - {series: 'trellis_log_sync_seconds_bucket{job="q", instance="a", le="+Inf"}', values: 0+100x480}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2h, exp_samples: []}

  - name: all are gone
    interval: 15s
    input_series: []
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 6m, exp_samples: [{labels: '{alertname="TrellisNotScraped"}', value: 1}]}

  - name: one of three is dead
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_raft_has_leader{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_raft_is_leader{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_raft_voters{job="q", instance="a"}', values: 3x480}
      - {series: 'trellis_failure_tolerance{job="q", instance="a"}', values: 0x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="b"}', values: 1x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="c"}', values: 0x480}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TrellisNoTolerance"}', value: 1}
          - {labels: '{alertname="TrellisMemberAway", peer="c"}', value: 1}

  - name: one of five is dead, which leaves one more to lose
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_raft_is_leader{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_raft_voters{job="q", instance="a"}', values: 5x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="b"}', values: 1x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="c"}', values: 1x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="d"}', values: 1x480}
      - {series: 'trellis_peer_present{job="q", instance="a", peer="e"}', values: 0x480}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 20m, exp_samples: [{labels: '{alertname="TrellisMemberAway"}', value: 1}]}

  - name: one node is slow, and later nothing commits
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_raft_is_leader{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_raft_is_leader{job="q", instance="c"}', values: 0x480}
      - {series: 'trellis_peer_slow{job="q", instance="a", peer="b"}', values: 0x480}
      - {series: 'trellis_peer_slow{job="q", instance="a", peer="c"}', values: 1x20 0x460}
      - {series: 'trellis_peer_slow{job="q", instance="b", peer="c"}', values: 1x20 0x460}
      - {series: 'trellis_raft_commit_wait_seconds{job="q", instance="a"}', values: 0x20 15+15x460}
      # A follower that is cut off cannot tell whether its entries are committed.
      - {series: 'trellis_raft_commit_wait_seconds{job="q", instance="c"}', values: 60x480}
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="TrellisSlowNode", peer="c"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="TrellisCommitsStalled"}', value: 1}]

  - name: one member falls behind for a moment, and another needs snapshot after snapshot
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_raft_is_leader{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_peer_not_catching_up{job="q", instance="a", peer="b"}', values: 1x1 0x478}
      - {series: 'trellis_peer_not_catching_up{job="q", instance="a", peer="c"}', values: 1x4 0 1x4 0 1x4 0 1x4}
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="TrellisMemberNotCatchingUp", peer="c"}', value: 1}]

  - name: the majority is gone
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_ready{job="q", instance="a"}', values: 0x480}
      - {series: 'trellis_raft_has_leader{job="q", instance="a"}', values: 0x480}
    alert_rule_test:
      - alertname: TrellisNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: q, severity: critical}
            exp_annotations:
              summary: Cluster q has no leader; client requests are failing
              runbook_url: docs/runbooks/alerts.md#trellisnoleader
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="TrellisNoLeader"}', value: 1}
          - {labels: '{alertname="TrellisNodeNotReady"}', value: 1}

  - name: disks that are slow, nearly full, and full
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_log_sync_seconds_bucket{job="q", instance="a", le="0.0256"}', values: 0+90x480}
      - {series: 'trellis_log_sync_seconds_bucket{job="q", instance="a", le="0.1024"}', values: 0+100x480}
      - {series: 'trellis_log_sync_seconds_bucket{job="q", instance="a", le="+Inf"}', values: 0+100x480}
      - {series: 'trellis_storage_disk_free_bytes{job="q", instance="a"}', values: 190x480}
      - {series: 'trellis_storage_disk_total_bytes{job="q", instance="a"}', values: 1000x480}
      # More than 20% stays free, but the trend fills the disk within four hours.
      - {series: 'trellis_storage_disk_free_bytes{job="q", instance="b"}', values: 900-1x480}
      - {series: 'trellis_storage_disk_total_bytes{job="q", instance="b"}', values: 1000x480}
      - {series: 'trellis_puts_refused{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_puts_refused{job="q", instance="b"}', values: 1x480}
      - {series: 'trellis_left_out{job="q", instance="b"}', values: 1x480}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="TrellisSlowDisk", instance="a"}', value: 1}
          - {labels: '{alertname="TrellisDiskFilling", instance="a"}', value: 1}
          - {labels: '{alertname="TrellisDiskFilling", instance="b"}', value: 1}
          - {labels: '{alertname="TrellisLeftOut", instance="b"}', value: 1}
          - {labels: '{alertname="TrellisPutsRefused"}', value: 1}

  - name: what must not happen, and what should have ended
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x480}
      - {series: 'trellis_build_info{job="q", instance="b", version="2"}', values: 1x480}
      - {series: 'trellis_quarantined{job="q", instance="a"}', values: 1x480}
      - {series: 'trellis_digest_mismatches_total{job="q", instance="b"}', values: 1x480}
      # Test time starts at the Unix epoch, so these certificates expire in six and eight days.
      - {series: 'trellis_tls_certificate_end_seconds{job="q", instance="a", port="peers"}', values: 518400x480}
      - {series: 'trellis_tls_certificate_end_seconds{job="q", instance="b", port="peers"}', values: 700000x480}
      - {series: 'trellis_raft_term{job="q", instance="a"}', values: 0+1x480}
      - {series: 'trellis_raft_replication_lag_entries{job="q", instance="a", peer="b"}', values: 10001x480}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="TrellisQuarantined"}', value: 1}
          - {labels: '{alertname="TrellisReplicasDiffered"}', value: 1}
          - {labels: '{alertname="TrellisLeaderChanges"}', value: 1}
          - {labels: '{alertname="TrellisMemberBehind"}', value: 1}
          - {labels: '{alertname="TrellisMixedVersions"}', value: 1}
          - {labels: '{alertname="TrellisCertificateEnds"}', value: 1}

  - name: dead letters alert while they grow, not while they stay or shrink
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_dead_letters{job="q", instance="a"}', values: 5x30 9x30 2x30}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 29m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 35m, exp_samples: [{labels: '{alertname="TrellisDeadLettersGrowing"}', value: 1}]}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 55m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 70m, exp_samples: []}

  - name: a drop and an expiry alert, and a restart does not
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_messages_total{event="dropped", job="q", instance="a"}', values: 0x10 1x30 0x60}
      - {series: 'trellis_messages_total{event="expired", job="q", instance="a"}', values: 0x70 1x30}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: [{labels: '{alertname="TrellisMessagesDiscarded"}', value: 1}]}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 50m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 75m, exp_samples: [{labels: '{alertname="TrellisMessagesDiscarded"}', value: 1}]}

  - name: a discarded failed job alerts for a while, and one whose period ends does not
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_queue_expired_failed_jobs{queue="mail", job="q", instance="a"}', values: 0 1x19 2x60}
      - {series: 'trellis_failed_jobs_discarded_total{job="q", instance="a"}', values: 0x20 1x60}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 25m, exp_samples: [{labels: '{alertname="TrellisMessagesDiscarded"}', value: 1}]}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 50m, exp_samples: []}

  - name: a backlog grows old
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_backlog_age_seconds{job="q", instance="a"}', values: 0+60x60}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 35m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 45m, exp_samples: [{labels: '{alertname="TrellisBacklogOld"}', value: 1}]}

  - name: a webhook fails on one node, and is then stopped
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_queues{job="q", instance="a", status="no_workers"}', values: 3x60}
      - {series: 'trellis_queues{job="q", instance="a", status="receiver_failing"}', values: 0x20 1x5 0x34}
      - {series: 'trellis_queues{job="q", instance="a", status="receiver_stopped"}', values: 0x26 1x33}
      - {series: 'trellis_queues{job="q", instance="b", status="receiver_failing"}', values: 0x60}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 25m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 35m, exp_samples: [{labels: '{alertname="TrellisWebhookFailing"}', value: 1}]}

  - name: a schedule misses a run, and paused outgoing traffic replaces that alert
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_schedules_missed{job="q", instance="a"}', values: 1x60}
      - {series: 'trellis_outgoing_paused{job="q", instance="a"}', values: 0x20 1x39}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 3m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: [{labels: '{alertname="TrellisScheduleMissed"}', value: 1}]}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 40m, exp_samples: [{labels: '{alertname="TrellisOutgoingPaused"}', value: 1}]}

  - name: the newest backup of any node counts, and a cluster without backups does not alert
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x1700}
      - {series: 'trellis_backup_timestamp_seconds{job="q", instance="a"}', values: 1x1700}
      - {series: 'trellis_backup_timestamp_seconds{job="q", instance="b"}', values: 3600x1700}
      - {series: 'trellis_backup_timestamp_seconds{job="other", instance="c"}', values: 0x1700}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 26h30m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 27h30m, exp_samples: [{labels: '{alertname="TrellisBackupStale"}', value: 1}]}

  - name: a shard is unreachable during an election, and then lost
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x30}
      - {series: 'trellis_unreachable_groups{job="q", instance="a"}', values: 0x4 1 0x4 1x19}
      - {series: 'trellis_unreachable_groups{job="q", instance="b"}', values: 0x10 1x19}
    alert_rule_test:
      - {alertname: TrellisShardUnreachable, eval_time: 5m30s, exp_alerts: []}
      - alertname: TrellisShardUnreachable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: q, severity: critical}
            exp_annotations:
              summary: q cannot reach 1 of the other shards; requests for their queues are failing
              runbook_url: docs/runbooks/alerts.md#trellisshardunreachable

  - name: one node notices a split brain
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x30}
      - {series: 'trellis_cluster_forked{job="q", instance="a"}', values: 0x30}
      - {series: 'trellis_cluster_forked{job="q", instance="b"}', values: 0x9 1x20}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: [{labels: '{alertname="TrellisSplitBrain"}', value: 1}]}

  - name: memory alerts at the first sample above 80%, before puts are refused
    interval: 15s
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x30}
      - {series: 'trellis_memory_used_bytes{job="q", instance="a"}', values: 0+50x20}
      - {series: 'trellis_memory_allowed_bytes{job="q", instance="a"}', values: 1000x20}
      - {series: 'trellis_puts_refused{job="q", instance="a"}', values: 0x19 1}
      # This node does not know the limit yet.
      - {series: 'trellis_memory_used_bytes{job="q", instance="b"}', values: 1x20}
      - {series: 'trellis_memory_allowed_bytes{job="q", instance="b"}', values: 0x20}
    alert_rule_test:
      - {alertname: TrellisMemoryFilling, eval_time: 4m, exp_alerts: []}
      - alertname: TrellisMemoryFilling
        eval_time: 4m15s
        exp_alerts:
          - exp_labels: {job: q, severity: warning}
            exp_annotations:
              summary: q uses 85% of its memory for jobs, and rejects new ones at 100%
              runbook_url: docs/runbooks/alerts.md#trellismemoryfilling

  - name: a client over its share is named from its first refusal, until the refusals stop
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x30}
      - {series: 'trellis_share_refusals_total{job="q", instance="a", client="shop", resource="memory"}', values: _x3 7x15 9x10}
    alert_rule_test:
      - alertname: TrellisClientOverShare
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: q, client: shop, resource: memory, severity: warning}
            exp_annotations:
              summary: q is rejecting new jobs of shop, which has used its share of the memory
              runbook_url: docs/runbooks/alerts.md#trellisclientovershare
      - {alertname: TrellisClientOverShare, eval_time: 12m, exp_alerts: []}
      - alertname: TrellisClientOverShare
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: q, client: shop, resource: memory, severity: warning}
            exp_annotations:
              summary: q is rejecting new jobs of shop, which has used its share of the memory
              runbook_url: docs/runbooks/alerts.md#trellisclientovershare

  - name: each troubled queue has one alert with its name, and brief trouble has none
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="invoices", status="dropping"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="b", queue="invoices", status="dropping"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="emails", status="failing"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="brief", status="failing"}', values: 1x5 stale}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="video", status="stalled"}', values: 1x9 stale}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="video", status="no_workers"}', values: _x10 1x20}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="reports", status="paused"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="payments", status="failed_jobs"}', values: _x10 1x20}
    alert_rule_test:
      - alertname: TrellisQueueDropping
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: q, queue: invoices, severity: warning}
            exp_annotations:
              summary: Queue invoices in q is dropping messages
              runbook_url: docs/runbooks/alerts.md#trellisqueuedropping
    promql_expr_test:
      - {expr: 'count by (queue) (ALERTS{alertstate="firing"})', eval_time: 5m, exp_samples: [{labels: '{queue="invoices"}', value: 1}]}
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TrellisQueueDropping", queue="invoices"}', value: 1}
          - {labels: '{alertname="TrellisQueueFailing", queue="emails"}', value: 1}
          - {labels: '{alertname="TrellisQueueStalled", queue="video"}', value: 1}
          - {labels: '{alertname="TrellisJobsFailed", queue="payments"}', value: 1}

  - name: busy workers are not reported as stopped, and a plain tube's failures alert
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a", version="1"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="default", status="backlog_growing"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="tenants", status="flooded"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="low", status="workers_busy"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="frozen", status="workers_inactive"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="unseen", status="workers_unknown"}', values: 1x30}
      - {series: 'trellis_queue_status{job="q", instance="a", queue="exports", status="unrecorded_failures"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TrellisBacklogGrowing", queue="default"}', value: 1}
          - {labels: '{alertname="TrellisBacklogGrowing", queue="tenants"}', value: 1}
          - {labels: '{alertname="TrellisBacklogGrowing", queue="low"}', value: 1}
          - {labels: '{alertname="TrellisQueueStalled", queue="frozen"}', value: 1}
          - {labels: '{alertname="TrellisQueueStalled", queue="unseen"}', value: 1}
          - {labels: '{alertname="TrellisFailuresUnrecorded", queue="exports"}', value: 1}

  - name: a refused report alerts for an hour, and a restart does not
    interval: 1m
    input_series:
      - {series: 'trellis_refused_reports_total{job="q", instance="a", reason="no_token"}', values: 0x4 1x80}
      - {series: 'trellis_refused_reports_total{job="q", instance="b", reason="no_token"}', values: 0x4 1x80}
      - {series: 'trellis_refused_reports_total{job="q", instance="a", reason="not_kept"}', values: 3x4 0x80}
    alert_rule_test:
      - {alertname: TrellisFailuresUnrecorded, eval_time: 4m}
      - alertname: TrellisFailuresUnrecorded
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: q, reason: no_token}
            exp_annotations:
              summary: Workers in q report failures that are not recorded (no_token)
              runbook_url: docs/runbooks/alerts.md#trellisfailuresunrecorded
      - {alertname: TrellisFailuresUnrecorded, eval_time: 70m}

  - name: the tolerance alerts if it is 0 or unknown; each job is one case
    interval: 1m
    input_series:
      - {series: 'trellis_failure_tolerance{job="impaired", instance="a"}', values: 0x20}
      - {series: 'trellis_raft_has_leader{job="impaired", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_voters{job="impaired", instance="a"}', values: 3x20}
      - {series: 'trellis_raft_is_leader{job="impaired", instance="a"}', values: 1x20}
      - {series: 'trellis_peer_present{job="impaired", instance="a", peer="b"}', values: 1x20}
      - {series: 'trellis_peer_present{job="impaired", instance="a", peer="c"}', values: 1x20}
      - {series: 'trellis_failure_tolerance{job="unknown", instance="a"}', values: -1x2 0 -1x17}
      - {series: 'trellis_raft_has_leader{job="unknown", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_voters{job="unknown", instance="a"}', values: 3x20}
      - {series: 'trellis_raft_is_leader{job="unknown", instance="a"}', values: 1x20}
      - {series: 'trellis_failure_tolerance{job="leaderless", instance="a"}', values: -1x20}
      - {series: 'trellis_raft_has_leader{job="leaderless", instance="a"}', values: 0x20}
      - {series: 'trellis_raft_voters{job="leaderless", instance="a"}', values: 3x20}
      - {series: 'trellis_failure_tolerance{job="restored", instance="a"}', values: 0x20}
      - {series: 'trellis_raft_has_leader{job="restored", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_voters{job="restored", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_is_leader{job="restored", instance="a"}', values: 1x20}
      - {series: 'trellis_warning{job="restored", instance="a", kind="members_awaited", member="a"}', values: 1x20}
      # The remaining cases raise no alert.
      - {series: 'trellis_failure_tolerance{job="single", instance="a"}', values: 0x20}
      - {series: 'trellis_raft_has_leader{job="single", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_voters{job="single", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_is_leader{job="single", instance="a"}', values: 1x20}
      - {series: 'trellis_failure_tolerance{job="single", instance="removed"}', values: -1x20}
      - {series: 'trellis_raft_has_leader{job="single", instance="removed"}', values: 0x20}
      - {series: 'trellis_raft_voters{job="single", instance="removed"}', values: 2x20}
      - {series: 'trellis_failure_tolerance{job="five", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_has_leader{job="five", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_voters{job="five", instance="a"}', values: 5x20}
      - {series: 'trellis_raft_is_leader{job="five", instance="a"}', values: 1x20}
      - {series: 'trellis_failure_tolerance{job="five", instance="e"}', values: -1x20}
      - {series: 'trellis_raft_has_leader{job="five", instance="e"}', values: 0x20}
      - {series: 'trellis_failure_tolerance{job="restart", instance="a"}', values: 1x4 0x3 1x10}
      - {series: 'trellis_raft_has_leader{job="restart", instance="a"}', values: 1x20}
      - {series: 'trellis_raft_voters{job="restart", instance="a"}', values: 3x20}
      - {series: 'trellis_raft_is_leader{job="restart", instance="a"}', values: 1x20}
    promql_expr_test:
      - {expr: &no_tolerance 'count by (job) (ALERTS{alertname="TrellisNoTolerance", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: *no_tolerance
        eval_time: 8m
        exp_samples:
          - {labels: '{job="impaired"}', value: 1}
          - {labels: '{job="unknown"}', value: 1}
          - {labels: '{job="leaderless"}', value: 1}
          - {labels: '{job="restored"}', value: 1}
  - name: a lasting warning alerts once, and a one-day certificate does not
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{job="q", instance="a"}', values: 1x20}
      - {series: 'trellis_warning{job="q", instance="a", node="host-a", kind="data_damaged", member="c"}', values: 1x20}
      - {series: 'trellis_warning{job="q", instance="b", node="host-b", kind="data_damaged", member="c"}', values: 1x20}
      - {series: 'trellis_warning{job="q", instance="a", kind="reload_failed", member="a"}', values: _x15 1x2 stale}
      - {series: 'trellis_failure_tolerance{job="q", instance="a"}', values: 1x20}
      - {series: 'trellis_tls_certificate_end_seconds{job="q", instance="a", port="peers"}', values: 86400x20}
    promql_expr_test:
      - expr: count by (alertname, kind, member) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="TrellisWarning", kind="data_damaged", member="c"}', value: 1}]

  - name: the autoscaler's query returns 0 for an idle queue, and nothing in an outage
    interval: 1m
    input_series:
      # Node b is cut off after one minute. The queue is idle after two, and its shard is down after three.
      - {series: 'trellis_queue_workers_wanted{job="trellis-peers", instance="a", namespace="jobs", queue="mail"}', values: 180 7 stale}
      - {series: 'trellis_queue_workers_wanted{job="trellis-peers", instance="b", namespace="jobs", queue="mail"}', values: 180 stale}
      - {series: 'trellis_jobs_ready{job="trellis-peers", instance="a", namespace="jobs"}', values: 190 17 10 stale}
      - {series: 'trellis_jobs_ready{job="trellis-peers", instance="b", namespace="jobs"}', values: 190 stale}
      - {series: 'trellis_jobs_ready{job="trellis-b-peers", instance="x", namespace="jobs"}', values: 5x3}
    promql_expr_test:
      - expr: &autoscaler >-
          max(trellis_queue_workers_wanted{namespace="jobs", job="trellis-peers", queue="mail"})
          or 0 * max(trellis_jobs_ready{namespace="jobs", job="trellis-peers"})
        eval_time: 0m
        exp_samples: [{labels: '{}', value: 180}]
      - {expr: *autoscaler, eval_time: 1m, exp_samples: [{labels: '{}', value: 7}]}
      - {expr: *autoscaler, eval_time: 2m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *autoscaler, eval_time: 3m, exp_samples: []}
