# Prometheus alert rules for Steadfast. They assume one scrape job per cluster, whose name is `redis` or contains `steadfast`.
# Shards may share a job, because their nodes add the label `shard` to every series.

groups:
  - name: steadfast
    rules:
      - alert: RedisDown
        expr: up{job=~"redis|.*steadfast.*"} == 0 or redis_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped, or its event loop is blocked"
      - alert: RedisNotReady
        expr: steadfast_ready == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready. Its /readyz states the reason"
      - alert: RedisUnavailable
        expr: steadfast_health_problems{level="error"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients. INFO health states the reason and the remedy"
      - alert: RedisHealthWarning
        expr: steadfast_health_problems{level="warning"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs attention. INFO health states the reason and the remedy"
      - alert: RedisNoLeader
        expr: max by (job, shard) (steadfast_raft_leader_known) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: >-
            Writes to {{ with $labels.shard }}shard {{ . }} of {{ end }}{{ $labels.job }} fail because a majority of the nodes is
            unreachable
      - alert: RedisNodeLost
        expr: max by (job, shard, id) (steadfast_raft_member_connected{voter="yes"}) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Voter {{ $labels.id }} of {{ with $labels.shard }}shard {{ . }} of {{ end }}{{ $labels.job }} is unreachable.
            Another failure may stop the {{ if $labels.shard }}shard{{ else }}cluster{{ end }}
      - alert: RedisFrequentElections
        expr: changes(steadfast_raft_term[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has seen more than three elections in 15 minutes. Check the network and the disks"
      - alert: RedisStateDiverged
        expr: increase(steadfast_raft_divergences_total[1h]) > 0 or steadfast_raft_diverged == 1
        labels: { severity: critical }
        annotations:
          summary: "The data of {{ $labels.instance }} differed from the cluster's. The node's log names the entry"
      - alert: RedisStateDisputed
        expr: steadfast_raft_disputed == 1
        labels: { severity: critical }
        annotations:
          summary: "Nodes with different data have stopped serving. Start or remove the missing voters"
      - alert: RedisRequestsCancelled
        # The counter rises right after a restart, where increase() could miss it.
        expr: steadfast_cancelled_requests_total > 0
        labels: { severity: critical }
        annotations:
          summary: "A request has killed {{ $labels.instance }} twice. The node's log names it. CONFIG RESETSTAT ends this alert"
      - alert: RedisDiskFull
        expr: steadfast_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects writes because a disk is full"
      - alert: RedisDiskSlow
        expr: histogram_quantile(0.99, rate(steadfast_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1% of the disk syncs of {{ $labels.instance }} take over 100 ms"
      - alert: RedisUnknownOutcomes
        expr: increase(steadfast_requests_unknown_outcome_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has closed connections with writes in flight. Those writes may or may not have been applied"
      - alert: RedisClockOffset
        expr: abs(steadfast_clock_offset_seconds) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster's time by more than five seconds"
      - alert: RedisOutOfMemory
        expr: increase(steadfast_requests_rejected_oom_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has rejected requests with OOM. Delete keys or raise the memory limit"
      - alert: RedisMessagesLost
        expr: increase(steadfast_shard_link_overflows_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped published messages for another shard. Its log names the receiver"
      - alert: RedisSlotMoveDelayed
        expr: max by (job, shard) (steadfast_health_problem{problem="shard-move-delayed"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: >-
            A move of slots from shard {{ $labels.shard }} of {{ $labels.job }} is waiting for its target, and the slots may be
            unavailable. Run `steadfast shard status`
      - alert: RedisShardRecovering
        expr: max by (job, shard) (steadfast_health_problem{problem="shard-recovering"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: >-
            The recovered shard {{ $labels.shard }} of {{ $labels.job }} serves no key until its slots are confirmed.
            Run `steadfast shard status`
      # `steadfast archive` and `steadfast backup --every` serve these metrics. Of a cluster's archivers, one is enough.
      # The tools have no label `shard`, so the scrape configuration must add it, or use a job for each shard.
      - alert: RedisBackupTooOld
        expr: min by (job, shard, tool) (steadfast_backup_age_seconds - 2 * steadfast_backup_interval_seconds) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: >-
            The last good {{ $labels.tool }} of {{ with $labels.shard }}shard {{ . }} of {{ end }}{{ $labels.job }} is more than two
            intervals old. The tool's log states the reason
      - alert: RedisBackupProblems
        expr: increase(steadfast_backup_failures_total[30m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.tool }} at {{ $labels.instance }} has had a failure or a gap. The tool's log states the reason"
