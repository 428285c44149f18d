# `promtool test rules` runs these. Each fault begins at 10m. A check without expected results expects silence.
rule_files: [../../examples/prometheus/alerts.yml]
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
      - alertname: LockStoreFails
        eval_time: 15m
        exp_alerts: &store_fails
          - exp_labels: { instance: a, job: shop, store: redis, severity: critical }
            exp_annotations:
              summary: An instance cannot use its lock store.
              description: >-
                Every lock of shop on a fails in the redis store.
                Run `lockattr doctor` on that host, with the service's URL.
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
      - { alertname: LockStoreFails, eval_time: 15m, exp_alerts: *store_fails }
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
      - { alertname: LockStoreFails, eval_time: 15m, exp_alerts: *store_fails }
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

  - name: an outage of five minutes, in which every caller leaves
    interval: 1m
    input_series:
      - { series: 'lockattr_store_outages{instance="a", job="shop", store="redis"}', values: _x10 1x4 0x4 }
    alert_rule_test:
      - { alertname: LockStoreFails, eval_time: 13m }
      - { alertname: LockStoreFails, eval_time: 14m, exp_alerts: *store_fails }
      - { alertname: LockStoreFails, eval_time: 15m }

  - name: an outage that both the gauge and the calls show raises one alert
    interval: 1m
    input_series:
      - { series: 'lockattr_store_outages{instance="a", job="shop", store="redis"}', values: _x10 1x9 }
      - series: lockattr_acquire_total{instance="a", job="shop", store="redis", template="k", outcome="store_error"}
        values: 0+0x10 60+60x8
    alert_rule_test:
      - { alertname: LockStoreFails, eval_time: 18m, exp_alerts: *store_fails }

  - name: short outages, one whose end an idle instance misses, and one in which a rollout ends an instance
    interval: 1m
    input_series:
      - { series: 'lockattr_store_outages{instance="a", job="shop", store="redis"}', values: _x10 1 0 1 0 1 0 1 0x3 }
      - { series: 'lockattr_store_outages{instance="idle", job="shop", store="redis"}', values: _x10 1 1 1 0x7 }
      - { series: 'lockattr_store_outages{instance="old", job="shop", store="redis"}', values: _x10 1 stale }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[20m])', eval_time: 20m }
