# Alerts for Trellis. Prometheus can also load this file directly (rule_files). docs/runbooks/alerts.md has the next step for each.
# The labels `namespace` and `job` identify a cluster. The chart adds alerts for its own release (templates/_rules.tpl).
groups:
  - name: trellis
    rules:
      - alert: TrellisNotScraped
        expr: absent(trellis_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any Trellis node
          runbook_url: docs/runbooks/alerts.md#trellisnotscraped
      - alert: TrellisNoLeader
        expr: max by (namespace, job) (trellis_raft_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.job }} has no leader; client requests are failing
          runbook_url: docs/runbooks/alerts.md#trellisnoleader
      - alert: TrellisCommitsStalled
        expr: max by (namespace, job) (trellis_raft_commit_wait_seconds and trellis_raft_is_leader == 1) >= 2
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Entries in {{ $labels.job }} have waited {{ $value }} s for a majority to sync them
          runbook_url: docs/runbooks/alerts.md#trelliscommitsstalled
      - alert: TrellisShardUnreachable
        expr: max by (namespace, job) (trellis_unreachable_groups) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} cannot reach {{ $value }} of the other shards; requests for their queues are failing'
          runbook_url: docs/runbooks/alerts.md#trellisshardunreachable
      - alert: TrellisSplitBrain
        expr: max by (namespace, job) (trellis_cluster_forked) == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} and another cluster are serving the same jobs'
          runbook_url: docs/runbooks/alerts.md#trellissplitbrain
      - alert: TrellisNoTolerance
        # The tolerance comes from the nodes that have a leader. Without one it is unknown (-1). A single voter is exempt, unless it
        # awaits others.
        expr: |
          (
            max by (namespace, job) (trellis_failure_tolerance and trellis_raft_has_leader == 1)
            or max by (namespace, job) (trellis_failure_tolerance)
          ) < 1
          and on (namespace, job) (
            (trellis_raft_voters and trellis_raft_is_leader == 1 or on (namespace, job) trellis_raft_voters) > 1
            or trellis_warning{kind="members_awaited"}
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.job }} may stop if one more node fails; `trellis status` shows why
          runbook_url: docs/runbooks/alerts.md#trellisnotolerance
      - alert: TrellisWarning
        # Warnings can disappear for a moment while the leader changes.
        expr: max by (namespace, job, kind, member) (max_over_time(trellis_warning[1m])) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Member {{ $labels.member }} of {{ $labels.job }} has the warning {{ $labels.kind }}; `trellis status` shows the cause'
          runbook_url: docs/runbooks/alerts.md#trelliswarning
      - alert: TrellisMemberAway
        expr: trellis_peer_present == 0 and on (namespace, job, instance) trellis_raft_is_leader == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Member {{ $labels.peer }} of {{ $labels.job }} is unreachable'
          runbook_url: docs/runbooks/alerts.md#trellismemberaway
      - alert: TrellisSlowNode
        # Uses the other nodes' view, because a slow node may fail its scrapes.
        expr: max by (namespace, job, peer) (trellis_peer_slow) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Member {{ $labels.peer }} of {{ $labels.job }} is slow; `trellis status` shows the evidence'
          runbook_url: docs/runbooks/alerts.md#trellisslownode
      - alert: TrellisNodeNotReady
        expr: trellis_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is running but not ready'
          runbook_url: docs/runbooks/alerts.md#trellisnodenotready
      - alert: TrellisLeaderChanges
        expr: max by (namespace, job) (changes(trellis_raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} had {{ $value }} elections in 15 minutes'
          runbook_url: docs/runbooks/alerts.md#trellisleaderchanges
      - alert: TrellisMemberBehind
        expr: trellis_raft_replication_lag_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.peer }} is {{ $value }} log entries behind the leader'
          runbook_url: docs/runbooks/alerts.md#trellismemberbehind
      - alert: TrellisMemberNotCatchingUp
        # The gauge drops to 0 for a moment after each of a series of snapshots.
        expr: max by (namespace, job, peer) (max_over_time(trellis_peer_not_catching_up[2m])) == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: 'Member {{ $labels.peer }} of {{ $labels.job }} is not catching up; `trellis status` shows the reason'
          runbook_url: docs/runbooks/alerts.md#trellismembernotcatchingup
      - alert: TrellisSlowDisk
        expr: histogram_quantile(0.99, sum by (namespace, job, instance, le) (rate(trellis_log_sync_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 log sync time on {{ $labels.instance }} is {{ $value | humanizeDuration }}
          runbook_url: docs/runbooks/alerts.md#trellisslowdisk
      - alert: TrellisDiskFilling
        expr: |
          trellis_storage_disk_free_bytes / trellis_storage_disk_total_bytes < 0.2
          or predict_linear(trellis_storage_disk_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The volume of {{ $labels.instance }} is nearly full, or will be full within four hours
          runbook_url: docs/runbooks/alerts.md#trellisdiskfilling
      - alert: TrellisMemoryFilling
        # Has no delay, because a burst can fill the rest within minutes.
        expr: max by (namespace, job) (trellis_memory_used_bytes / (trellis_memory_allowed_bytes > 0)) > 0.8
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} uses {{ $value | humanizePercentage }} of its memory for jobs, and rejects new ones at 100%'
          runbook_url: docs/runbooks/alerts.md#trellismemoryfilling
      - alert: TrellisClientOverShare
        # A series appears with its first refusals, which increase() does not see.
        expr: |
          sum by (namespace, job, client, resource) (
            increase(trellis_share_refusals_total[5m]) > 0
            or (trellis_share_refusals_total unless last_over_time(trellis_share_refusals_total[1h] offset 5m))
          )
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} is rejecting new jobs of {{ $labels.client }}, which has used its share of the {{ $labels.resource }}'
          runbook_url: docs/runbooks/alerts.md#trellisclientovershare
      - alert: TrellisPutsRefused
        expr: max by (namespace, job) (trellis_puts_refused) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} is rejecting new jobs because disk space or memory is low'
          runbook_url: docs/runbooks/alerts.md#trellisputsrefused
      - alert: TrellisLeftOut
        expr: trellis_left_out == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is excluded from {{ $labels.job }} because its disk space is low'
          runbook_url: docs/runbooks/alerts.md#trellisleftout
      - alert: TrellisQuarantined
        expr: trellis_quarantined == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is quarantined: its data is corrupt or differs from the other replicas'
          runbook_url: docs/runbooks/alerts.md#trellisquarantined
      - alert: TrellisReplicasDiffered
        expr: trellis_digest_mismatches_total > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} detected diverging replicas'
          runbook_url: docs/runbooks/alerts.md#trellisreplicasdiffered
      - alert: TrellisCertificateEnds
        # Covers only nodes that export no warnings. TrellisWarning covers the others, and allows for short-lived certificates.
        expr: |
          (trellis_tls_certificate_end_seconds - time() < 7 * 86400 or trellis_tls_reload_failed == 1)
          unless on (namespace, job, instance) trellis_failure_tolerance
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires within a week, or its replacement failed to load
          runbook_url: docs/runbooks/alerts.md#trelliscertificateends
      - alert: TrellisMixedVersions
        expr: count by (namespace, job) (count by (namespace, job, version) (trellis_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The nodes of {{ $labels.job }} have run different versions for an hour
          runbook_url: docs/runbooks/alerts.md#trellismixedversions
  - name: trellis-queues
    rules:
      - alert: TrellisQueueDropping
        expr: max by (namespace, job, queue) (trellis_queue_status{status="dropping"}) == 1
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} in {{ $labels.job }} is dropping messages
          runbook_url: docs/runbooks/alerts.md#trellisqueuedropping
      - alert: TrellisQueueFailing
        expr: max by (namespace, job, queue) (trellis_queue_status{status="failing"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Deliveries of queue {{ $labels.queue }} in {{ $labels.job }} are failing
          runbook_url: docs/runbooks/alerts.md#trellisqueuefailing
      - alert: TrellisJobsFailed
        expr: max by (namespace, job, queue) (trellis_queue_status{status="failed_jobs"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A noticeable share of the jobs of queue {{ $labels.queue }} in {{ $labels.job }} has failed
          runbook_url: docs/runbooks/alerts.md#trellisjobsfailed
      - alert: TrellisQueueStalled
        expr: max by (namespace, job, queue) (trellis_queue_status{status=~"stalled|no_workers|workers_inactive|workers_unknown"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} in {{ $labels.job }} has ready messages, but delivers none
          runbook_url: docs/runbooks/alerts.md#trellisqueuestalled
      - alert: TrellisBacklogGrowing
        expr: max by (namespace, job, queue) (trellis_queue_status{status=~"backlog_growing|flooded|workers_busy"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The workers of queue {{ $labels.queue }} in {{ $labels.job }} do not keep up
          runbook_url: docs/runbooks/alerts.md#trellisbackloggrowing
      - alert: TrellisFailuresUnrecorded
        expr: >-
          max by (namespace, job, queue) (trellis_queue_status{status="unrecorded_failures"}) == 1
          or sum by (namespace, job, reason) (increase(trellis_refused_reports_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Workers in {{ $labels.job }} report failures that are not recorded ({{ or $labels.reason $labels.queue }})
          runbook_url: docs/runbooks/alerts.md#trellisfailuresunrecorded
      - alert: TrellisDeadLettersGrowing
        expr: max by (namespace, job) (trellis_dead_letters) > max by (namespace, job) (trellis_dead_letters offset 15m)
        labels: {severity: warning}
        annotations:
          summary: The number of dead letters in {{ $labels.job }} has grown within 15 minutes
          runbook_url: docs/runbooks/alerts.md#trellisdeadlettersgrowing
      - alert: TrellisMessagesDiscarded
        expr: |
          max by (namespace, job) (increase(trellis_messages_total{event=~"dropped|expired"}[15m])) > 0
            or max by (namespace, job) (increase(trellis_failed_jobs_discarded_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Queues of {{ $labels.job }} have discarded messages or failed jobs within 15 minutes
          runbook_url: docs/runbooks/alerts.md#trellismessagesdiscarded
      - alert: TrellisBacklogOld
        expr: max by (namespace, job) (trellis_backlog_age_seconds) > 1800
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A ready message in {{ $labels.job }} is {{ $value | humanizeDuration }} old
          runbook_url: docs/runbooks/alerts.md#trellisbacklogold
      - alert: TrellisWebhookFailing
        expr: |
          max by (namespace, job) (sum without (status) (trellis_queues{status=~"receiver_failing|receiver_stopped"})) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Webhook receivers of {{ $value }} queues in {{ $labels.job }} are failing or stopped
          runbook_url: docs/runbooks/alerts.md#trelliswebhookfailing
      - alert: TrellisScheduleMissed
        expr: |
          max by (namespace, job) (trellis_schedules_missed) > 0
          unless max by (namespace, job) (trellis_outgoing_paused) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Schedules of {{ $labels.job }} have missed a run
          runbook_url: docs/runbooks/alerts.md#trellisschedulemissed
      - alert: TrellisOutgoingPaused
        expr: max by (namespace, job) (trellis_outgoing_paused) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The webhooks and schedules of {{ $labels.job }} are paused
          runbook_url: docs/runbooks/alerts.md#trellisoutgoingpaused
      - alert: TrellisBackupStale
        expr: time() - (max by (namespace, job) (trellis_backup_timestamp_seconds) > 0) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old
          runbook_url: docs/runbooks/alerts.md#trellisbackupstale
