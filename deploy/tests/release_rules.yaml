# Tests of the alerts that the chart adds for one release. check.py renders them for the release `trellis` in the namespace `jobs`,
# with a backup schedule and a base URL for the runbooks.
rule_files: [rendered.yaml]
evaluation_interval: 1m

tests:
  - name: a release disappears while others are scraped
    interval: 1m
    input_series:
      - {series: 'trellis_build_info{namespace="jobs", job="trellis-peers", pod="trellis-2"}', values: 1x10 stale}
      - {series: 'trellis_build_info{namespace="jobs", job="trellis-b-peers", pod="trellis-b-0"}', values: 1x30}
      - {series: 'trellis_build_info{namespace="staging", job="trellis-peers", pod="trellis-0"}', values: 1x30}
    alert_rule_test:
      - {alertname: TrellisReleaseNotScraped, eval_time: 10m, exp_alerts: []}
      - alertname: TrellisReleaseNotScraped
        eval_time: 20m
        exp_alerts:
          - exp_labels: {namespace: jobs, job: trellis-peers, severity: critical}
            exp_annotations:
              summary: Prometheus cannot scrape any node of jobs/trellis
              runbook_url: https://docs.example/runbooks/TrellisNotScraped.md

  - name: no backup has ever succeeded, although another release has one
    interval: 1m
    input_series:
      - {series: 'trellis_backup_timestamp_seconds{namespace="jobs", job="trellis-peers", pod="trellis-0"}', values: 0x1700}
      - {series: 'trellis_backup_timestamp_seconds{namespace="jobs", job="trellis-peers", pod="trellis-1"}', values: 0x1620 97200x80}
      - {series: 'trellis_backup_timestamp_seconds{namespace="jobs", job="trellis-b-peers", pod="trellis-b-0"}', values: 60x1700}
      - {series: 'trellis_backup_timestamp_seconds{namespace="staging", job="trellis-peers", pod="trellis-0"}', values: 0x1700}
    alert_rule_test:
      - {alertname: TrellisBackupMissing, eval_time: 25h, exp_alerts: []}
      - alertname: TrellisBackupMissing
        eval_time: 26h30m
        exp_alerts:
          - exp_labels: {namespace: jobs, job: trellis-peers, severity: warning}
            exp_annotations:
              summary: Backups of jobs/trellis are scheduled, but none has succeeded
              runbook_url: https://docs.example/runbooks/TrellisBackupStale.md
      - {alertname: TrellisBackupMissing, eval_time: 27h30m, exp_alerts: []}

  - name: the first Job fails, the second succeeds, and the third fails
    interval: 1m
    input_series:
      - {series: 'kube_cronjob_status_last_schedule_time{namespace="jobs", cronjob="trellis-backup"}', values: 1x300 18000x300 36000x300}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="jobs", cronjob="trellis-backup"}', values: _x310 18600x600}
      - {series: 'kube_cronjob_status_last_schedule_time{namespace="jobs", cronjob="other"}', values: 1x900}
    promql_expr_test:
      - {expr: &failing 'count by (cronjob) (ALERTS{alertname="TrellisBackupFailing", alertstate="firing"})', eval_time: 4h, exp_samples: []}
      - {expr: *failing, eval_time: 4h30m, exp_samples: [{labels: '{cronjob="trellis-backup"}', value: 1}]}
      - {expr: *failing, eval_time: 9h50m, exp_samples: []}
      - {expr: *failing, eval_time: 14h30m, exp_samples: [{labels: '{cronjob="trellis-backup"}', value: 1}]}
