# Tests of the alert rules: promtool test rules deploy/prometheus-alerts.test.yml
rule_files: [prometheus-alerts.yml]
evaluation_interval: 5m
tests:
  - name: a healthy cluster with a notice, and one missed scrape
    interval: 1m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1x9 0 1x10}
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 1x9 stale 1x10}
      - {series: 'lockerd_health{job="lockerd",instance="a",check="pause"}', values: 1x20}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: one server is down
    interval: 1m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'up{job="lockerd",instance="b"}', values: 0x60}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="LockerdDown",severity="warning"}', value: 1}
  - name: all servers have been down for hours
    interval: 1m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1 0x200}
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 1 stale}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="LockerdDown",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdOutage",severity="critical"}', value: 1}
  - name: only an agent is left
    interval: 1m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 0x60}
      - {series: 'lockerd_health{job="lockerd",instance="a",check="majority"}', values: 3x60}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="LockerdNoLeader",severity="critical"}', value: 1}
          - {labels: '{alertname="LockerdNotReady",severity="critical"}', value: 1}
  - name: service discovery has dropped one of two clusters
    interval: 1m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_is_leader{instance="a",job="other"}', values: 1 1 stale}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="LockerdOutage",severity="critical"}', value: 1}
  - name: nothing is scraped
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LockerdNotMonitored",severity="critical"}', value: 1}
  - name: trouble is coming
    interval: 1m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_health{job="lockerd",instance="a",check="certificate"}', values: 2x60}
      - {series: 'lockerd_disk_free_bytes{job="lockerd",instance="a"}', values: 1000-10x60}
      - {series: 'lockerd_raft_term{job="lockerd",instance="a"}', values: 1+1x60}
      - {series: 'lockerd_commit_latency_seconds{job="lockerd",instance="a"}', values: 1x60}
      - {series: 'lockerd_refusals_total{job="lockerd",instance="a",reason="token"}', values: 0+1x60}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="LockerdWarning",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdDiskFills",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdElections",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdSlowCommits",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdRefusals",severity="warning"}', value: 1}
  - name: notices that last for a day
    interval: 4m
    input_series:
      - {series: 'up{job="lockerd",instance="a"}', values: 1x400}
      - {series: 'lockerd_health{job="lockerd",instance="a",check="pause"}', values: 1x400}
      - {series: 'lockerd_health{job="lockerd",instance="a",check="upgrade"}', values: 1x400}
      - {series: 'lockerd_health{job="lockerd",instance="a",check="keys"}', values: 1x400}
    promql_expr_test:
      - expr: group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="LockerdStillPaused",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdUpgradeUnfinished",severity="warning"}', value: 1}
          - {labels: '{alertname="LockerdRotationUnfinished",severity="warning"}', value: 1}
  - name: jobs in trouble, with a server that is behind
    interval: 1m
    input_series:
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: '1x60'}
      - {series: 'lockerd_is_leader{job="lockerd",instance="b"}', values: '0x60'}
      - {series: 'lockerd_job_open_failures{job="lockerd",instance="a",lock="failing",user="ann"}', values: '1x30 stale'}
      - {series: 'lockerd_job_open_failures{job="lockerd",instance="b",lock="mended",user="ann"}', values: '1x60'}
      - {series: 'lockerd_job_open_failures{job="lockerd",instance="a",lock="gpu",user="ann",named="true"}', values: '1x30 stale'}
      - {series: 'lockerd_job_open_failures{job="lockerd",instance="a",lock="gpu",user="ann",named="false"}', values: '1x30 stale'}
      - {series: 'lockerd_job_overdue{job="lockerd",instance="a",lock="missed"}', values: '1x30 stale'}
      - {series: 'lockerd_job_overdue{job="lockerd",instance="b",lock="fine"}', values: '1x60'}
      - {series: 'lockerd_job_host_overdue{job="lockerd",instance="a",lock="lost"}', values: '1x30 stale'}
      - {series: 'lockerd_job_stuck{job="lockerd",instance="a",lock="stuck"}', values: '1x30 stale'}
      - {series: 'lockerd_jobs_omitted{job="lockerd",instance="a"}', values: '3x30 0x30'}
    promql_expr_test:
      - expr: group by (alertname, lock, named) (ALERTS{alertname=~"LockerdJob.*",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LockerdJobFailed",lock="failing"}', value: 1}
          - {labels: '{alertname="LockerdJobFailed",lock="gpu",named="true"}', value: 1}
          - {labels: '{alertname="LockerdJobFailed",lock="gpu",named="false"}', value: 1}
          - {labels: '{alertname="LockerdJobMissed",lock="missed"}', value: 1}
          - {labels: '{alertname="LockerdJobInDoubt",lock="lost"}', value: 1}
          - {labels: '{alertname="LockerdJobInDoubt",lock="stuck"}', value: 1}
          - {labels: '{alertname="LockerdJobsOmitted"}', value: 1}
      - expr: ALERTS{alertname=~"LockerdJob.*"}
        eval_time: 40m
