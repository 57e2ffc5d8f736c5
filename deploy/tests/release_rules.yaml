# Tests of the alerts that the chart adds for one release. check.py renders them for the release `trellis` in the namespace `jobs`,
# with proxies, a backup schedule and a base URL for the runbooks.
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
              runbook_url: https://docs.example/runbooks/alerts.md#trellisreleasenotscraped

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
              runbook_url: https://docs.example/runbooks/alerts.md#trellisbackupmissing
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

  - name: one proxy is missing for 5 minutes, then one of a dead machine, then a second one
    interval: 1m
    input_series:
      - {series: 'trellis_proxy_connections{namespace="jobs", pod="trellis-proxy-aaaaa"}', values: 1x70}
      - {series: 'kube_daemonset_status_desired_number_scheduled{namespace="jobs", daemonset="trellis-proxy"}', values: 3x70}
      - {series: 'kube_daemonset_status_number_ready{namespace="jobs", daemonset="trellis-proxy"}', values: 2x4 3x14 2x19 1x30}
      - {series: 'kube_pod_info{namespace="jobs", pod="trellis-proxy-bbbbb", node="b"}', values: 1x70}
      - {series: 'kube_node_status_condition{node="b", condition="Ready", status="true"}', values: 1x19 0x50}
      - {series: 'kube_node_status_condition{node="without-proxy", condition="Ready", status="true"}', values: 0x70}
    promql_expr_test:
      - {expr: &missing 'count(ALERTS{alertname="TrellisProxyMissing", alertstate="firing"})', eval_time: 15m, exp_samples: []}
      - {expr: *missing, eval_time: 39m, exp_samples: []}
      - {expr: *missing, eval_time: 55m, exp_samples: [{labels: '{}', value: 1}]}

  - name: only another release has a proxy, and there is no kube-state-metrics
    interval: 1m
    input_series:
      - {series: 'trellis_proxy_connections{namespace="jobs", pod="trellis-b-proxy-aaaaa"}', values: 1x20}
    alert_rule_test:
      - alertname: TrellisProxyMissing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {namespace: jobs, job: trellis-proxy, severity: critical}
            exp_annotations:
              summary: A machine has no proxy of jobs/trellis, so its clients cannot connect
              runbook_url: https://docs.example/runbooks/alerts.md#trellisproxymissing

  - name: one proxy refuses a connection, and later another one closes a session
    interval: 1m
    input_series:
      - {series: 'trellis_proxy_refused_connections_total{namespace="jobs", pod="trellis-proxy-aaaaa"}', values: 0x4 1x50}
      - {series: 'trellis_proxy_failed_sessions_total{namespace="jobs", pod="trellis-proxy-bbbbb", reason="expired"}', values: 0x29 1x25}
    promql_expr_test:
      - {expr: &dropping 'count by (pod) (ALERTS{alertname="TrellisProxyDroppingClients"})', eval_time: 4m, exp_samples: []}
      - {expr: *dropping, eval_time: 8m, exp_samples: [{labels: '{pod="trellis-proxy-aaaaa"}', value: 1}]}
      - {expr: *dropping, eval_time: 25m, exp_samples: []}
      - {expr: *dropping, eval_time: 33m, exp_samples: [{labels: '{pod="trellis-proxy-bbbbb"}', value: 1}]}
