# promtool test rules packaging/prometheus/alerts_test.yml
# The rules are generated, so one of each form stands for the others.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: a healthy broker alerts nobody
    interval: 1m
    input_series:
      - { series: 'up{job="klamm",instance="a"}', values: "1x90" }
      - { series: 'up{job="shop/web",instance="c"}', values: "0x90" }
      - { series: 'klamm_log_dir_free_bytes{job="klamm",instance="a",dir="/d"}', values: "500x90" }
      - { series: 'klamm_request_memory_bytes{job="klamm",instance="a"}', values: "0x90" }
      - { series: 'klamm_request_memory_max_bytes{job="klamm",instance="a"}', values: "100x90" }
      - { series: 'klamm_shard_busy_seconds_total{job="klamm",instance="a",shard="0"}', values: "0+30x90" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 80m, exp_samples: [] }

  - name: a problem of a node has an alert for each node, with its subject
    interval: 1m
    input_series:
      - { series: 'klamm_problem{job="klamm",instance="a",problem="KlammLogDirFull",subject="/d"}', values: "1x5" }
    alert_rule_test:
      - eval_time: 1m
        alertname: KlammLogDirFull
        exp_alerts:
          - exp_labels: { severity: critical, job: klamm, instance: a, problem: KlammLogDirFull, subject: /d }
            exp_annotations:
              summary: "a: /d: A log directory has no room."
              advice: "Delete topics, shorten their retention.ms, or enlarge the disk. It goes on by itself once there is room."

  - name: a problem of the cluster has one alert, which waits, and outlasts a change of coordinators
    interval: 1m
    input_series:
      - { series: 'klamm_problem{job="klamm",instance="a",problem="KlammConsumersBehind",subject="g"}', values: "1 1 stale" }
      - { series: 'klamm_problem{job="klamm",instance="b",problem="KlammConsumersBehind",subject="g"}', values: "_ 1 1 1 stale" }
    alert_rule_test:
      - { eval_time: 1m, alertname: KlammConsumersBehind }
      - eval_time: 2m
        alertname: KlammConsumersBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, subject: g }
            exp_annotations:
              summary: "g: A group with members is over 5 minutes behind."
              advice: "`klamm group lag GROUP` shows the cause in each partition, and what to do."
      - { eval_time: 4m, alertname: KlammConsumersBehind }

  - name: a query that keeps failing is reported, and one that has failed once is not
    interval: 30s
    input_series:
      - { series: 'klamm_problem{instance="a",problem="KlammQueryFailed",subject="AGAIN"}', values: "stale 1 stale 1 stale 1 stale 1 stale 1" }
      - { series: 'klamm_problem{instance="a",problem="KlammQueryFailed",subject="ONCE"}', values: "stale 1 stale" }
    promql_expr_test:
      - expr: count by (subject) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{subject="AGAIN"}', value: 1 }

  - name: what only Prometheus can see, unless it is silenced
    interval: 1m
    input_series:
      - { series: 'up{job="klamm",instance="a"}', values: "0x90" }
      - { series: 'up{job="shop/my-kafka",instance="b"}', values: "0x90" }
      - { series: 'up{job="quiet/my-kafka",instance="c"}', values: "0x90" }
      - { series: 'klamm_silence_end_timestamp_seconds{job="quiet/my-kafka",instance="d",problem="KlammDown"}', values: "9000x90" }
      - { series: 'klamm_log_dir_free_bytes{job="klamm",instance="a",dir="/d"}', values: "600-6x90" }
      - { series: 'klamm_request_memory_bytes{job="klamm",instance="a"}', values: "82x90" }
      - { series: 'klamm_request_memory_max_bytes{job="klamm",instance="a"}', values: "100x90" }
      - { series: 'klamm_shard_busy_seconds_total{job="klamm",instance="a",shard="0"}', values: "0+48x90" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="KlammDown"}', value: 2 }
          - { labels: '{alertname="KlammLogDirFullSoon"}', value: 1 }
          - { labels: '{alertname="KlammRequestMemoryFull"}', value: 1 }
          - { labels: '{alertname="KlammShardSaturated"}', value: 1 }
