# The tests of the sample rules in docs/guides/alerts.md.
rule_files: [rules.yml]
tests:
  - name: healthy, a crash loop, recovered without a standby, and stopped; the follower is behind
    interval: 1m
    input_series:
      - {series: 'lockerd_is_leader{job="lockerd",instance="a"}', values: 1x80}
      - {series: 'lockerd_is_leader{job="lockerd",instance="b"}', values: 0x80}
      - {series: 'lockerd_job_running_seconds{job="lockerd",instance="a",lock="scheduler",name="scheduler"}', values: 0+60x19 5x19 0+60x19 stale}
      - {series: 'lockerd_job_standbys{job="lockerd",instance="a",lock="scheduler",name="scheduler"}', values: 1x39 0x19 stale}
      - {series: 'lockerd_job_running_seconds{job="lockerd",instance="b",lock="scheduler",name="scheduler"}', values: 0+60x80}
      - {series: 'lockerd_job_standbys{job="lockerd",instance="b",lock="scheduler",name="scheduler"}', values: 1x80}
    promql_expr_test:
      - expr: &firing group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
      - expr: *firing
        eval_time: 38m
        exp_samples:
          - {labels: '{alertname="SchedulerDown"}', value: 1}
      - expr: *firing
        eval_time: 58m
        exp_samples:
          - {labels: '{alertname="SchedulerWithoutStandby"}', value: 1}
      - expr: *firing
        eval_time: 78m
        exp_samples:
          - {labels: '{alertname="SchedulerDown"}', value: 1}
          - {labels: '{alertname="SchedulerWithoutStandby"}', value: 1}
