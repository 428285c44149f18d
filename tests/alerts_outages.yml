# `promtool test rules` runs these. Each fault begins at 10m. A check without expected results expects silence.
rule_files: [../examples/prometheus/alerts.yml]
evaluation_interval: 1m
tests:
  - name: an outage of five minutes, with a call a second
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="acquired"}
        values: 0+60x10 600+0x4 660+60x4
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="store_error"}
        values: 0+0x10 60+60x4 300+0x4
    alert_rule_test:
      - { alertname: LockStoreFails, eval_time: 13m }
      - { alertname: LockStoreFails, eval_time: 15m, exp_alerts: [{ exp_labels: { instance: a, job: shop, store: redis } }] }
      - { alertname: LockStoreFails, eval_time: 17m }

  - name: an outage of five minutes, with a call a minute
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="acquired"}
        values: 0+1x10 10+0x4 11+1x4
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="store_error"}
        values: 0+0x10 1+1x4 5+0x4
    alert_rule_test:
      - { alertname: LockStoreFails, eval_time: 13m }
      - { alertname: LockStoreFails, eval_time: 15m, exp_alerts: [{ exp_labels: { instance: a, job: shop, store: redis } }] }
      - { alertname: LockStoreFails, eval_time: 17m }

  - name: an outage of five minutes, on a standby
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="busy"}
        values: 0+6x10 60+0x4 66+6x4
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="store_error"}
        values: 0+0x10 6+6x4 30+0x4
    alert_rule_test:
      - { alertname: LockStoreFails, eval_time: 13m }
      - { alertname: LockStoreFails, eval_time: 15m, exp_alerts: [{ exp_labels: { instance: a, job: shop, store: redis } }] }
      - { alertname: LockStoreFails, eval_time: 17m }

  - name: a failover of one minute, with calls that retry every 100 ms
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="acquired"}
        values: 0+60x10 600+60x9
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="store_error"}
        values: 0+0x10 600+0x9
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertname="LockStoreFails", alertstate="firing"}[20m])', eval_time: 20m }

  - name: a failover of one minute, with a job every five minutes
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="acquired"}
        values: 0 1+0x4 2+0x9 3+0x4
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="store_error"}
        values: 0+0x10 3+0x9
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertname="LockStoreFails", alertstate="firing"}[20m])', eval_time: 20m }

  - name: one of two elections loses its leader, while another service leads under its name
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", store="redis", template="outbox"}
        values: 1+0x20
      - series: lockattr_leader{instance="a", job="shop", store="redis", template="outbox"}
        values: 1+0x9 0+0x10
      - series: lockattr_candidates{instance="a", job="shop", store="redis", template="mail"}
        values: 1+0x20
      - series: lockattr_leader{instance="a", job="shop", store="redis", template="mail"}
        values: 1+0x20
      - series: lockattr_leader{instance="b", job="billing", store="redis", template="outbox"}
        values: 1+0x20
    alert_rule_test:
      - { alertname: NoLeader, eval_time: 14m }
      - { alertname: NoLeader, eval_time: 15m, exp_alerts: [{ exp_labels: { job: shop, store: redis, template: outbox } }] }

  - name: a deployment leaves a minute without a leader, and an election ends
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", store="redis", template="outbox"}
        values: 1+0x9 stale
      - series: lockattr_leader{instance="a", job="shop", store="redis", template="outbox"}
        values: 1+0x9 stale
      - series: lockattr_candidates{instance="b", job="shop", store="redis", template="outbox"}
        values: 1+0x20
      - series: lockattr_leader{instance="b", job="shop", store="redis", template="outbox"}
        values: 0+0x10 1+0x9
      - series: lockattr_candidates{instance="b", job="shop", store="redis", template="backfill"}
        values: 1+0x5 0+0x14
      - series: lockattr_leader{instance="b", job="shop", store="redis", template="backfill"}
        values: 1+0x5 0+0x14
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertname="NoLeader", alertstate="firing"}[20m])', eval_time: 20m }
