# Run with `promtool test rules deploy/prometheus/alerts.test.yml`. The series have one sample per minute. In each test, no alert fires
# after 8 minutes, and exactly one alert fires after 25 minutes.

rule_files: [alerts.yml]

tests:
  - name: a failed scrape
    interval: 1m
    input_series:
      - { series: 'up{job="redis", instance="a"}', values: 1x9 0x20 }
    promql_expr_test:
      - &quiet { expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: [] }
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="RedisDown"}', value: 1 }]
  - name: a failed scrape in Kubernetes
    interval: 1m
    input_series:
      - { series: 'up{job="cache-steadfast-headless", instance="a"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisDown"}', value: 1 }] }
  - name: a blocked event loop
    interval: 1m
    input_series:
      - { series: 'redis_up{job="redis", instance="a"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisDown"}', value: 1 }] }
  - name: a node that does not serve
    interval: 1m
    input_series:
      - { series: 'steadfast_ready{job="redis", instance="a"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisNotReady"}', value: 1 }] }
  - name: no node knows a leader
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_leader_known{job="redis", instance="a"}', values: 0x30 }
      - { series: 'steadfast_raft_leader_known{job="redis", instance="b"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisNoLeader"}', value: 1 }] }
  - name: no node reaches a voter
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_member_connected{job="redis", instance="a", id="3", voter="yes"}', values: 0x30 }
      - { series: 'steadfast_raft_member_connected{job="redis", instance="b", id="3", voter="yes"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisNodeLost"}', value: 1 }] }
    alert_rule_test:
      - alertname: RedisNodeLost
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: redis, id: 3 }
            exp_annotations: { summary: Voter 3 of redis is unreachable. Another failure may stop the cluster }
  - name: a rising term
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_term{job="redis", instance="a"}', values: 1x5 2+1x24 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisFrequentElections"}', value: 1 }] }
  - name: a divergence that was repaired
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_divergences_total{job="redis", instance="a"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisStateDiverged"}', value: 1 }] }
  - name: a diverged node
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_diverged{job="redis", instance="a"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisStateDiverged"}', value: 1 }] }
  - name: disputed data
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_disputed{job="redis", instance="a"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisStateDisputed"}', value: 1 }] }
  - name: cancelled requests
    interval: 1m
    input_series:
      - { series: 'steadfast_cancelled_requests_total{job="redis", instance="a"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisRequestsCancelled"}', value: 1 }] }
  - name: a stalled disk
    interval: 1m
    input_series:
      - { series: 'steadfast_health_problems{job="redis", instance="a", level="error"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisUnavailable"}', value: 1 }] }
  - name: an expiring certificate
    interval: 1m
    input_series:
      - { series: 'steadfast_health_problems{job="redis", instance="a", level="warning"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisHealthWarning"}', value: 1 }] }
  - name: a full disk
    interval: 1m
    input_series:
      - { series: 'steadfast_disk_full{job="redis", instance="a"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisDiskFull"}', value: 1 }] }
  - name: slow syncs
    interval: 1m
    input_series:
      - { series: 'steadfast_fsync_duration_seconds_bucket{job="redis", instance="a", le="0.1"}', values: 0+100x9 900+50x20 }
      - { series: 'steadfast_fsync_duration_seconds_bucket{job="redis", instance="a", le="0.25"}', values: 0+100x30 }
      - { series: 'steadfast_fsync_duration_seconds_bucket{job="redis", instance="a", le="+Inf"}', values: 0+100x30 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisDiskSlow"}', value: 1 }] }
  - name: unknown outcomes
    interval: 1m
    input_series:
      - { series: 'steadfast_requests_unknown_outcome_total{job="redis", instance="a"}', values: 4x9 5+1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisUnknownOutcomes"}', value: 1 }] }
  - name: a clock that is ahead
    interval: 1m
    input_series:
      - { series: 'steadfast_clock_offset_seconds{job="redis", instance="a"}', values: 1x9 -6x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisClockOffset"}', value: 1 }] }
  - name: rejected requests
    interval: 1m
    input_series:
      - { series: 'steadfast_requests_rejected_oom_total{job="redis", instance="a"}', values: 4x9 5+1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisOutOfMemory"}', value: 1 }] }
  - name: one archiver is stuck, and later the other one
    interval: 1m
    input_series:
      - { series: 'steadfast_backup_age_seconds{job="redis", instance="a", tool="archive"}', values: 60+60x30 }
      - { series: 'steadfast_backup_age_seconds{job="redis", instance="b", tool="archive"}', values: 2x9 60+60x20 }
      - { series: 'steadfast_backup_interval_seconds{job="redis", instance="a", tool="archive"}', values: 3x30 }
      - { series: 'steadfast_backup_interval_seconds{job="redis", instance="b", tool="archive"}', values: 3x30 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisBackupTooOld"}', value: 1 }] }
  - name: a failed backup
    interval: 1m
    input_series:
      - { series: 'steadfast_backup_failures_total{job="redis", instance="a", tool="backup"}', values: 0x9 1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisBackupProblems"}', value: 1 }] }
  - name: one of two shards has no leader
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_leader_known{job="redis", instance="a1", shard="a"}', values: 1x30 }
      - { series: 'steadfast_raft_leader_known{job="redis", instance="b1", shard="b"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisNoLeader"}', value: 1 }] }
    alert_rule_test:
      - alertname: RedisNoLeader
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: redis, shard: b }
            exp_annotations: { summary: Writes to shard b of redis fail because a majority of the nodes is unreachable }
  - name: a voter is lost, and another shard has one with the same ID
    interval: 1m
    input_series:
      - { series: 'steadfast_raft_member_connected{job="redis", instance="a1", shard="a", id="3", voter="yes"}', values: 1x30 }
      - { series: 'steadfast_raft_member_connected{job="redis", instance="b1", shard="b", id="3", voter="yes"}', values: 1x9 0x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisNodeLost"}', value: 1 }] }
  - name: the archiver of one shard is stuck
    interval: 1m
    input_series:
      - { series: 'steadfast_backup_age_seconds{job="redis", instance="a1", shard="a", tool="archive"}', values: 2x30 }
      - { series: 'steadfast_backup_age_seconds{job="redis", instance="b1", shard="b", tool="archive"}', values: 2x9 60+60x20 }
      - { series: 'steadfast_backup_interval_seconds{job="redis", instance="a1", shard="a", tool="archive"}', values: 3x30 }
      - { series: 'steadfast_backup_interval_seconds{job="redis", instance="b1", shard="b", tool="archive"}', values: 3x30 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisBackupTooOld"}', value: 1 }] }
  - name: links to another shard overflow
    interval: 1m
    input_series:
      - { series: 'steadfast_shard_link_overflows_total{job="redis", instance="a1", shard="a"}', values: 4x9 5+1x20 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisMessagesLost"}', value: 1 }] }
  - name: a move of slots waits for its target
    interval: 1m
    input_series:
      - { series: 'steadfast_health_problem{job="redis", instance="a1", shard="a", problem="shard-move-delayed"}', values: _x10 1x20 }
      - { series: 'steadfast_health_problem{job="redis", instance="b1", shard="b", problem="shard-outdated"}', values: 1x30 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisSlotMoveDelayed"}', value: 1 }] }
  - name: a recovered shard waits for the others
    interval: 1m
    input_series:
      - { series: 'steadfast_health_problem{job="redis", instance="a1", shard="a", problem="shard-recovering"}', values: _x10 1x20 }
      - { series: 'steadfast_health_problem{job="redis", instance="b1", shard="b", problem="shard-outdated"}', values: 1x30 }
    promql_expr_test:
      - *quiet
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="RedisShardRecovering"}', value: 1 }] }
