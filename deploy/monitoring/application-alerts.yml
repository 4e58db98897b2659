# Prometheus alert rules for applications that use zk-recipes. They expect one scrape job per application.
# A counter appears with its first event, which `increase` does not see. The `unless` clauses cover that.
groups:
  - name: zookeeper-applications
    rules:
      - alert: ZooKeeperLockLost
        expr: >-
          increase(zk_recipe_ended_total{reason!~"released|closed"}[10m]) > 0
          or (zk_recipe_ended_total{reason!~"released|closed"} > 0 unless last_over_time(zk_recipe_ended_total[1h] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost a hold of kind {{ $labels.kind }}: {{ $labels.reason }}."
      - alert: ZooKeeperLeaderMissing
        expr: >-
          sum by (job, kind, name) (zk_recipe_waiting{kind=~"latch|election|single"}) > 0
          unless sum by (job, kind, name) (zk_recipe_held) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "An election of {{ $labels.job }} has candidates but no leader."
      - alert: ZooKeeperJobQueueStalled
        expr: max by (job, queue) (zk_job_oldest_waiting_seconds) > 600
        labels: {severity: warning}
        annotations:
          summary: "A job in {{ $labels.queue }} has waited for a worker for more than 10 minutes."
      - alert: ZooKeeperJobsFailed
        expr: >-
          sum by (job, queue) (
            increase(zk_job_finished_total{state="failed"}[10m]) > 0
            or (zk_job_finished_total{state="failed"} > 0 unless last_over_time(zk_job_finished_total[1h] offset 10m))
          )
        labels: {severity: warning}
        annotations:
          summary: "A job in {{ $labels.queue }} has failed for good."
