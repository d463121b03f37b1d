rule_files: [../../../../docs/prometheus/usher-rules.yml]
evaluation_interval: 15s
tests:
  - name: an election and a silenced warning page nobody
    interval: 15s
    input_series:
      - {series: 'up{job="usher",instance="a"}', values: 1+0x20}
      - {series: 'usher_raft_quorum{job="usher",instance="a"}', values: 1 0 0 1+0x17}
      - {series: 'usher_warning{job="usher",instance="a",code="election",severity="warning"}', values: _ 1 1 stale}
      - {series: 'usher_warning{job="usher",instance="a",code="node_failed",severity="warning",object="n3"}', values: 0+0x20}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[5m])', eval_time: 5m, exp_samples: []}
  - name: a failed task fires once for all nodes, and a healthy cluster does not hide a dead one
    interval: 15s
    input_series:
      - {series: 'up{job="usher",instance="a"}', values: 1+0x20}
      - {series: 'up{job="usher-test",instance="c"}', values: 0+0x20}
      - {series: 'usher_raft_quorum{job="usher",instance="a"}', values: 1+0x20}
      - {series: 'usher_warning{job="usher",instance="a",code="task_failed",severity="warning",object="x"}', values: 1+0x20}
      - {series: 'usher_warning{job="usher",instance="b",code="task_failed",severity="warning",object="x"}', values: 1+0x20}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="UsherWarning",job="usher"}', value: 1}
          - {labels: '{alertname="UsherNoCentralNode",job="usher-test"}', value: 1}
          - {labels: '{alertname="UsherScrapeFails",job="usher-test"}', value: 1}
