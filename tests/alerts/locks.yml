# `promtool test rules` runs these. A check without expected results expects silence.
rule_files: [../../examples/prometheus/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy service without jobs
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{job="shop", template="order:{id}", outcome="acquired"}
        values: 0+60x30
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS[30m])', eval_time: 30m }

  - name: a lost lock without a name
    interval: 1m
    input_series:
      - series: lockattr_lost_total{job="shop", cause="expired"}
        values: 0+0x7 1+0x12
    alert_rule_test:
      - { alertname: LockLost, eval_time: 5m }
      - alertname: LockLost
        eval_time: 10m
        exp_alerts: &lost
          - exp_labels: { job: shop, cause: expired, severity: warning }
            exp_annotations:
              summary: A lock was lost while its body ran.
              description: >-
                shop has lost the lock (unnamed) (expired).
                Search its log for "lock lost", and check that call for partial work.
                This alert ends five minutes after the loss, even if the store is still down.
      - { alertname: LockLost, eval_time: 20m }

  - name: a loss before an instance's first scrape
    interval: 1m
    input_series:
      - { series: 'up{instance="old", job="shop"}', values: 1x20 }
      - { series: 'up{instance="a", job="shop"}', values: _x10 1x10 }
      - series: lockattr_lost_total{instance="a", job="shop", cause="expired"}
        values: _x10 1+0x10
      - series: lockattr_lost_total{instance="b", job="shop", cause="not_ours"}
        values: _x10 0+0x10
    alert_rule_test:
      - { alertname: LockLost, eval_time: 12m, exp_alerts: *lost }
      - { alertname: LockLost, eval_time: 20m }

  - name: a loss during a stall that outlasts the rule's window
    interval: 1m
    input_series:
      - series: lockattr_lost_total{instance="a", job="shop", cause="expired"}
        values: 0+0x4 stale _x9 1+0x14
    alert_rule_test:
      - { alertname: LockLost, eval_time: 17m, exp_alerts: *lost }
      - { alertname: LockLost, eval_time: 25m }

  - name: Prometheus starts with an empty disk, and finds old losses
    interval: 1m
    input_series:
      - { series: 'up{instance="a", job="shop"}', values: 1x20 }
      - { series: 'lockattr_lost_total{instance="a", job="shop", cause="expired"}', values: 3x20 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS[20m])', eval_time: 19m }

  - name: targets with old losses gain a label
    interval: 1m
    input_series:
      - { series: 'up{instance="a", job="shop"}', values: 1x9 stale }
      - { series: 'lockattr_lost_total{instance="a", job="shop", cause="expired"}', values: 3x9 stale }
      - { series: 'up{instance="a", job="shop", team="b"}', values: _x10 1x10 }
      - { series: 'lockattr_lost_total{instance="a", job="shop", team="b", cause="expired"}', values: _x10 3x10 }
      - { series: 'up{instance="b", job="mail"}', values: 1x9 stale }
      - { series: 'lockattr_lost_total{instance="b", job="mail", cause="expired"}', values: 3x9 stale }
      - { series: 'up{instance="b", job="mail", namespace="production"}', values: _x10 1x10 }
      - { series: 'lockattr_lost_total{instance="b", job="mail", namespace="production", cause="expired"}', values: _x10 3x10 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS[20m])', eval_time: 19m }

  - name: timeouts of two services together, but not skips
    interval: 1m
    input_series:
      - series: lockattr_acquire_total{namespace="production", job="shop", template="k", outcome="timeout"}
        values: 0+0x5 4+4x4
      - series: lockattr_acquire_total{namespace="production", job="worker", template="k", outcome="timeout"}
        values: 0+0x5 4+4x4
      - series: lockattr_acquire_total{namespace="production", job="shop", template="k", outcome="busy"}
        values: 0+60x10
    alert_rule_test:
      - { alertname: LockTimeouts, eval_time: 5m }
      - alertname: LockTimeouts
        eval_time: 10m
        exp_alerts:
          - exp_labels: { template: k, severity: warning }
            exp_annotations:
              summary: Calls give up waiting for a lock.
              description: >-
                Calls time out on the lock k, which is hot or stuck, or whose holder has crashed.
                Find its key with `lockattr list`, and run `lockattr show KEY`.

  - name: a long hold
    interval: 1m
    input_series:
      - series: lockattr_hold_age_seconds{instance="a", job="shop", template="k"}
        values: 0+60x70
    alert_rule_test:
      - { alertname: JobHangs, eval_time: 55m }
      - alertname: JobHangs
        eval_time: 65m
        exp_alerts:
          - exp_labels: { instance: a, job: shop, template: k, severity: warning }
            exp_annotations:
              summary: A lock has been held for too long.
              description: >-
                shop on a has held the lock k for 1h 5m 0s, and still renews it.
                Check that process's log. If the body hangs, restart the process, and then `lockattr break` its lease,
                unless a standby should repeat the run.
