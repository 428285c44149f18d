# `promtool test rules` runs these. A check without expected results expects silence.
rule_files: [../../examples/prometheus/alerts.yml]
evaluation_interval: 1m
tests:
  - name: from 10m to 40m, callers leave one stuck key, while the template's other keys work
    interval: 1m
    input_series:
      - { series: 'lockattr_acquire_total{instance="a", template="k", outcome="acquired"}', values: 0+600x50 }
      - { series: 'lockattr_acquire_total{instance="a", template="k", outcome="cancelled"}', values: _x10 40+40x29 1200x10 }
    alert_rule_test:
      - { alertname: LockCallsAbandoned, eval_time: 19m }
      - alertname: LockCallsAbandoned
        eval_time: 22m
        exp_alerts: &abandoned
          - exp_labels: { template: k, severity: warning }
            exp_annotations:
              summary: Callers leave while they wait for a lock.
              description: >-
                Calls are cancelled while they wait for the lock k. Unless the store is down, it is hot or stuck.
                Find its key with `lockattr list`, and run `lockattr show KEY`.
      - { alertname: LockCallsAbandoned, eval_time: 39m, exp_alerts: *abandoned }
      - { alertname: LockCallsAbandoned, eval_time: 45m }

  - name: long polls that never get their lock move to a new instance at 8h, and rise tenfold at 9h
    interval: 1m
    input_series:
      - { series: 'lockattr_acquire_total{instance="old", template="k", outcome="cancelled"}', values: 0+60x480 stale }
      - series: lockattr_acquire_total{instance="new", template="k", outcome="cancelled"}
        values: _x480 0+60x60 4200+600x20
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS[2h])', eval_time: 9h }
    alert_rule_test:
      - { alertname: LockCallsAbandoned, eval_time: 9h15m, exp_alerts: *abandoned }

  - name: a few callers leave at a peak
    interval: 1m
    input_series:
      - { series: 'lockattr_acquire_total{instance="a", template="k", outcome="cancelled"}', values: 0+5x30 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS[30m])', eval_time: 30m }

  - name: a rollout cuts off the waiters of one instance after another
    interval: 1m
    input_series:
      - { series: 'lockattr_acquire_total{instance="a", template="k", outcome="cancelled"}', values: 1x9 200 stale }
      - { series: 'lockattr_acquire_total{instance="b", template="k", outcome="cancelled"}', values: 1x11 200 stale }
      - { series: 'lockattr_acquire_total{instance="c", template="k", outcome="cancelled"}', values: 1x13 200 stale }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }

  - name: a crashed holder blocks its key for two minutes
    interval: 1m
    input_series:
      - { series: 'lockattr_acquire_total{instance="a", template="k", outcome="cancelled"}', values: 1x9 600 1200x20 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }
