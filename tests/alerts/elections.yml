# `promtool test rules` runs these. Each fault begins at 10m. A check without expected results expects silence.
rule_files: [../../examples/prometheus/alerts.yml]
evaluation_interval: 1m
tests:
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
      - alertname: NoLeader
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: shop, store: redis, template: outbox, severity: critical }
            exp_annotations:
              summary: An election has no leader.
              description: >-
                outbox in shop has had no lasting leader for five minutes, so its work has stopped.
                Search the candidates' logs for "store unavailable" and "leader".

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

  - name: a scrape at 17m sees one short term of a failing leader, which is mended at 25m
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", template="outbox"}
        values: 1+0x40
      - series: lockattr_leader{instance="a", job="shop", template="outbox"}
        values: 1+0x9 0+0x6 1 0+0x6 1+0x15
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="NoLeader", alertstate="firing"}[9m30s]) == bool 10
        eval_time: 24m
        exp_samples:
          - { labels: '{alertname="NoLeader", alertstate="firing", job="shop", severity="critical", template="outbox"}', value: 1 }
    alert_rule_test:
      - { alertname: NoLeader, eval_time: 31m }

  - name: staging's leader does not hide production's outage
    interval: 1m
    input_series:
      - series: lockattr_candidates{namespace="production", instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{namespace="production", instance="a", job="shop", template="outbox"}
        values: 1+0x9 0+0x20
      - series: lockattr_candidates{namespace="staging", instance="b", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{namespace="staging", instance="b", job="shop", template="outbox"}
        values: 1+0x30
    promql_expr_test:
      - expr: group by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="NoLeader", namespace="production"}', value: 1 }]

  - name: a follower in another pod
    interval: 1m
    input_series:
      - series: lockattr_candidates{namespace="production", instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{namespace="production", instance="a", job="shop", template="outbox"}
        values: 0+0x30
      - series: lockattr_candidates{namespace="production", instance="b", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{namespace="production", instance="b", job="shop", template="outbox"}
        values: 1+0x30
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }

  - name: every term fails after 30 seconds
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_acquire_total{instance="a", job="shop", template="outbox", outcome="acquired"}
        values: 1+0x9 2+1x20
      - series: lockattr_candidates{instance="b", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{instance="b", job="shop", template="outbox"}
        values: 0+0x30
      - series: lockattr_acquire_total{instance="b", job="shop", template="outbox", outcome="acquired"}
        values: _x10 1+1x20
    alert_rule_test:
      - { alertname: NoLeader, eval_time: 30m }
      - { alertname: LeaderKeepsChanging, eval_time: 19m }
      - alertname: LeaderKeepsChanging
        eval_time: 22m
        exp_alerts:
          - exp_labels: { job: shop, template: outbox, severity: critical }
            exp_annotations:
              summary: An election's leaders keep failing.
              description: >-
                The terms of outbox in shop have been short for ten minutes, so its work has probably stopped.
                Search the candidates' logs for "the leader's body" and "lock lost".

  - name: every term fails in production, beside staging's healthy leader
    interval: 1m
    input_series:
      - series: lockattr_candidates{namespace="production", instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{namespace="production", instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_acquire_total{namespace="production", instance="a", job="shop", template="outbox", outcome="acquired"}
        values: 1+0x9 2+1x20
      - series: lockattr_candidates{namespace="staging", instance="b", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{namespace="staging", instance="b", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_acquire_total{namespace="staging", instance="b", job="shop", template="outbox", outcome="acquired"}
        values: 1+0x30
    promql_expr_test:
      - expr: group by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="LeaderKeepsChanging", namespace="production"}', value: 1 }]

  - name: terms fail for three minutes
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_acquire_total{instance="a", job="shop", template="outbox", outcome="acquired"}
        values: 1+0x9 3 5 7+0x18
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }

  - name: a hot key, and unnamed locks beside an unnamed election
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_leader{instance="a", job="shop", template="outbox"}
        values: 1+0x30
      - series: lockattr_acquire_total{instance="a", job="shop", template="outbox", outcome="acquired"}
        values: 1+0x30
      - series: lockattr_acquire_total{instance="a", job="shop", template="order", outcome="acquired"}
        values: 0+600x30
      - series: lockattr_candidates{instance="a", job="shop"}
        values: 1+0x30
      - series: lockattr_leader{instance="a", job="shop"}
        values: 1+0x30
      - series: lockattr_acquire_total{instance="a", job="shop", outcome="acquired"}
        values: 0+600x30
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }

  - name: a rolling deployment moves a quarter of 64 shards each minute
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="a", job="shop", template="shard"}
        values: 64+0x30
      - series: lockattr_leader{instance="a", job="shop", template="shard"}
        values: 64+0x30
      - series: lockattr_acquire_total{instance="a", job="shop", template="shard", outcome="acquired"}
        values: 64+0x9 80+16x20
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }

  - name: a rolling deployment elects another instance every minute
    interval: 1m
    input_series:
      - series: lockattr_candidates{instance="standby", job="shop", template="outbox"}
        values: 1+0x30
      - { series: 'lockattr_leader{instance="1", job="shop", template="outbox"}', values: _x1 1 stale }
      - { series: 'lockattr_acquire_total{instance="1", job="shop", template="outbox", outcome="acquired"}', values: _x1 1 1 stale }
      - { series: 'lockattr_leader{instance="2", job="shop", template="outbox"}', values: _x2 1 stale }
      - { series: 'lockattr_acquire_total{instance="2", job="shop", template="outbox", outcome="acquired"}', values: _x2 1 1 stale }
      - { series: 'lockattr_leader{instance="3", job="shop", template="outbox"}', values: _x3 1 stale }
      - { series: 'lockattr_acquire_total{instance="3", job="shop", template="outbox", outcome="acquired"}', values: _x3 1 1 stale }
      - { series: 'lockattr_leader{instance="4", job="shop", template="outbox"}', values: _x4 1 stale }
      - { series: 'lockattr_acquire_total{instance="4", job="shop", template="outbox", outcome="acquired"}', values: _x4 1 1 stale }
      - { series: 'lockattr_leader{instance="5", job="shop", template="outbox"}', values: _x5 1 stale }
      - { series: 'lockattr_acquire_total{instance="5", job="shop", template="outbox", outcome="acquired"}', values: _x5 1 1 stale }
      - { series: 'lockattr_leader{instance="6", job="shop", template="outbox"}', values: _x6 1 stale }
      - { series: 'lockattr_acquire_total{instance="6", job="shop", template="outbox", outcome="acquired"}', values: _x6 1 1 stale }
      - { series: 'lockattr_leader{instance="7", job="shop", template="outbox"}', values: _x7 1 stale }
      - { series: 'lockattr_acquire_total{instance="7", job="shop", template="outbox", outcome="acquired"}', values: _x7 1 1 stale }
      - { series: 'lockattr_leader{instance="8", job="shop", template="outbox"}', values: _x8 1 stale }
      - { series: 'lockattr_acquire_total{instance="8", job="shop", template="outbox", outcome="acquired"}', values: _x8 1 1 stale }
      - { series: 'lockattr_leader{instance="9", job="shop", template="outbox"}', values: _x9 1 stale }
      - { series: 'lockattr_acquire_total{instance="9", job="shop", template="outbox", outcome="acquired"}', values: _x9 1 1 stale }
      - { series: 'lockattr_leader{instance="10", job="shop", template="outbox"}', values: _x10 1 stale }
      - { series: 'lockattr_acquire_total{instance="10", job="shop", template="outbox", outcome="acquired"}', values: _x10 1 1 stale }
      - { series: 'lockattr_leader{instance="11", job="shop", template="outbox"}', values: _x11 1 stale }
      - { series: 'lockattr_acquire_total{instance="11", job="shop", template="outbox", outcome="acquired"}', values: _x11 1 1 stale }
      - { series: 'lockattr_leader{instance="12", job="shop", template="outbox"}', values: _x12 1 stale }
      - { series: 'lockattr_acquire_total{instance="12", job="shop", template="outbox", outcome="acquired"}', values: _x12 1 1 stale }
      - { series: 'lockattr_leader{instance="13", job="shop", template="outbox"}', values: _x13 1 stale }
      - { series: 'lockattr_acquire_total{instance="13", job="shop", template="outbox", outcome="acquired"}', values: _x13 1 1 stale }
      - { series: 'lockattr_leader{instance="14", job="shop", template="outbox"}', values: _x14 1 stale }
      - { series: 'lockattr_acquire_total{instance="14", job="shop", template="outbox", outcome="acquired"}', values: _x14 1 1 stale }
      - { series: 'lockattr_leader{instance="15", job="shop", template="outbox"}', values: _x15 1 stale }
      - { series: 'lockattr_acquire_total{instance="15", job="shop", template="outbox", outcome="acquired"}', values: _x15 1 1 stale }
      - { series: 'lockattr_leader{instance="16", job="shop", template="outbox"}', values: _x16 1+0x14 }
      - { series: 'lockattr_acquire_total{instance="16", job="shop", template="outbox", outcome="acquired"}', values: _x16 1 1 stale }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m }
