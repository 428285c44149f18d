# `promtool test rules` runs these. The job is due at 10m, and its last success was a day earlier.
# A check without expected results expects silence.
rule_files: [../../examples/prometheus/job-alerts.yml]
evaluation_interval: 1m
tests:
  - name: every run fails, beside another job that runs and succeeds
    interval: 1m
    input_series:
      - { series: 'lockattr_job_runs_total{scheduled_job="report", outcome="failed"}', values: 0x9 2x4 3x200 }
      - { series: 'lockattr_job_last_success_timestamp_seconds{scheduled_job="report"}', values: -85800x215 }
      - { series: 'lockattr_job_running{scheduled_job="report"}', values: 0x215 }
      - { series: 'lockattr_job_last_success_timestamp_seconds{scheduled_job="sync"}', values: 0+60x215 }
      - { series: 'lockattr_job_running{scheduled_job="sync"}', values: 1x215 }
    alert_rule_test:
      - { alertname: ScheduledJobFailed, eval_time: 39m }
      - alertname: ScheduledJobFailed
        eval_time: 40m
        exp_alerts: &failed
          - exp_labels: { scheduled_job: report, severity: warning }
            exp_annotations:
              summary: A scheduled job has failed, and no rerun has succeeded.
              description: >-
                Find the cause in the log of the job report, and fix it.
                With `rerun_failed`, restarting one instance within the job's `wait` runs it again.
      - { alertname: ScheduledJobFailed, eval_time: 200m, exp_alerts: *failed }

  - name: a restart at 1h runs the job again
    interval: 1m
    input_series:
      - { series: 'lockattr_job_runs_total{instance="old", scheduled_job="report", outcome="failed"}', values: 0x9 3x49 stale }
      - { series: 'lockattr_job_last_success_timestamp_seconds{instance="new", scheduled_job="report"}', values: _x61 3660x10 }
    alert_rule_test:
      - { alertname: ScheduledJobFailed, eval_time: 60m, exp_alerts: *failed }
      - { alertname: ScheduledJobFailed, eval_time: 61m }

  - name: a standby's rerun takes an hour and succeeds, and then a rollout replaces that instance
    interval: 1m
    input_series:
      - { series: 'lockattr_job_runs_total{instance="a", scheduled_job="report", outcome="failed"}', values: 0x9 1x300 }
      - { series: 'lockattr_job_running{instance="b", scheduled_job="report"}', values: _x11 1x58 0x4 stale }
      - { series: 'lockattr_job_last_success_timestamp_seconds{instance="b", scheduled_job="report"}', values: _x70 4200x4 stale }
    promql_expr_test:
      - &silent { expr: 'max_over_time(ALERTS{alertname="ScheduledJobFailed", alertstate="firing"}[5h])', eval_time: 5h }

  - name: the sixth run succeeds, after an outage of 20 minutes
    interval: 1m
    input_series:
      - { series: 'lockattr_job_runs_total{scheduled_job="report", outcome="failed"}', values: 0x9 2x4 3x4 4x4 5x280 }
      - { series: 'lockattr_job_last_success_timestamp_seconds{scheduled_job="report"}', values: -85800x30 1860x270 }
    promql_expr_test: [*silent]

  - name: a late rerun succeeds, but only a standby reports it, with the scheduled time
    interval: 1m
    input_series:
      - { series: 'lockattr_job_runs_total{instance="a", scheduled_job="report", outcome="failed"}', values: 0x59 1x240 }
      - { series: 'lockattr_job_last_success_timestamp_seconds{instance="a", scheduled_job="report"}', values: _x65 600x235 }
    promql_expr_test: [*silent]
