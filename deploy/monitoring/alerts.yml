# Prometheus alert rules. They expect one scrape job per ensemble, with a name that starts with "zookeeper".
groups:
  - name: zookeeper
    rules:
      - alert: ZooKeeperQuorumLost
        expr: (max by (job) (serving{job=~"zookeeper.*"}) or 0 * max by (job) (up{job=~"zookeeper.*"})) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.job }} accepts writes."
      - alert: ZooKeeperServerDown
        expr: up{job=~"zookeeper.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      - alert: ZooKeeperNotServing
        expr: serving{job=~"zookeeper.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running, but is not part of a quorum or has a full disk."
      - alert: ZooKeeperFollowerMissing
        expr: synced_followers{job=~"zookeeper.*"} - synced_non_voting_followers < quorum_size - 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A voting member of {{ $labels.job }} is not in sync with the leader."
      - alert: ZooKeeperFrequentElections
        expr: increase(election_time_count{job=~"zookeeper.*"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} took part in more than three elections in 15 minutes."
      - alert: ZooKeeperDigestMismatch
        expr: digest_mismatches_count{job=~"zookeeper.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The tree of {{ $labels.instance }} did not match the digest of a transaction."
      - alert: ZooKeeperSnapshotFailed
        expr: increase(snapshot_error_count{job=~"zookeeper.*"}[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to write a snapshot; check its disk."
      - alert: ZooKeeperSlowFsync
        expr: rate(fsynctime_sum{job=~"zookeeper.*"}[5m]) / rate(fsynctime_count[5m]) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mean fsync time of {{ $labels.instance }} exceeds 100 ms."
      - alert: ZooKeeperSlowMember
        expr: log_latency_ms{job=~"zookeeper.*"} / on (job) group_left clamp_min(quantile by (job) (0.5, log_latency_ms), 10) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is much slower than those of the other members."
      - alert: ZooKeeperLogStalled
        expr: log_latency_ms{job=~"zookeeper.*"} > 5000
        labels: {severity: warning}
        annotations:
          summary: "A write to the log of {{ $labels.instance }} has taken more than 5 s."
      - alert: ZooKeeperRequestBacklog
        expr: outstanding_requests{job=~"zookeeper.*"} > 500
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has more than 500 outstanding requests."
      - alert: ZooKeeperFileDescriptorsLow
        expr: open_file_descriptor_count{job=~"zookeeper.*"} / max_file_descriptor_count > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80% of its file descriptors."
      - alert: ZooKeeperCertificateExpiring
        expr: min by (job, instance) ({__name__=~"(client|quorum)_certificate_expiry_timestamp_seconds",job=~"zookeeper.*"}) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A TLS certificate that {{ $labels.instance }} uses expires within 14 days."
      - alert: ZooKeeperMemoryLimitNear
        expr: budget_used_bytes{job=~"zookeeper.*"} / (budget_limit_bytes != 0) > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80% of its memory limit for {{ $labels.key }}."
      - alert: ZooKeeperMemoryShort
        expr: budget_short{job=~"zookeeper.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has nearly used up its memory."
      - alert: ZooKeeperSweepBacklog
        expr: sweep_backlog{job=~"zookeeper.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Empty containers or expired TTL nodes pile up on {{ $labels.instance }}."
      - alert: ZooKeeperSequenceNumbersLow
        expr: max by (job, key) (sequence_number{job=~"zookeeper.*"}) >= 2^30
        labels: {severity: warning}
        annotations:
          summary: "A node under /{{ $labels.key }} in {{ $labels.job }} has used more than half of its sequence numbers."
      - alert: ZooKeeperDiskFilling
        expr: min by (job, instance) (clamp_min(disk_free_bytes{job=~"zookeeper.*"} - disk_reserve_bytes, 0) / disk_total_bytes) < 0.15
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Less than 15% of a volume of {{ $labels.instance }} is left before it refuses growth."
      - alert: ZooKeeperPurgingEarly
        expr: increase(purges{job=~"zookeeper.*",key="early"}[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} purged ahead of its schedule, because its disk was almost full."
      - alert: ZooKeeperDiskLow
        expr: max by (job, instance) (disk_low{job=~"zookeeper.*"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has only its reserve of disk space left."
      - alert: ZooKeeperRequestsRefused
        expr: increase(budget_refusals{job=~"zookeeper.*"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses requests at its limit for {{ $labels.key }}."
