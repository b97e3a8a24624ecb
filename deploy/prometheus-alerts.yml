# Alert rules for Prometheus: add this file to rule_files. See docs/guides/alerts.md.
groups:
  - name: lockerd
    rules:
      - alert: LockerdDown
        expr: up{job=~".*lockerd.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Start lockerd there, or check its HTTP port."
      # The second half finds a cluster that service discovery has dropped, so that it has no "up".
      - alert: LockerdOutage
        expr: >-
          max by (job) (up{job=~".*lockerd.*"}) == 0
          or (max by (job) (max_over_time(lockerd_is_leader[1h])) unless max by (job) (lockerd_is_leader))
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of the cluster {{ $labels.job }} answers"
          description: "Probably no job gets a lock. Start the servers, or mend the network."
      - alert: LockerdNotMonitored
        expr: absent(up{job=~".*lockerd.*"}) and on () absent(lockerd_is_leader)
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus knows no node of lockerd"
          description: "All nodes are gone, or the scrape configuration is wrong."
      - alert: LockerdNoLeader
        expr: sum by (job) (lockerd_is_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has no leader, and grants no locks"
          description: "Run lockctl status on a server, and start the missing servers."
      - alert: LockerdNotReady
        expr: lockerd_health == 3
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot serve: check {{ $labels.check }}"
          description: "Run lockctl status on that host: it says what to do."
      - alert: LockerdWarning
        expr: max by (job, check) (lockerd_health == 2)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster {{ $labels.job }} needs attention: check {{ $labels.check }}"
          description: "Run lockctl status on each server: it says what to do."
      - alert: LockerdSilentHost
        expr: max by (job) (lockerd_holds_silent) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "Silent hosts have {{ $value }} holds of {{ $labels.job }}"
          description: "See lockctl hosts. If a host is down, run lockctl forget HOST."
      - alert: LockerdUnwatchedHolds
        expr: max by (job) (lockerd_holds_unwatched) > 0
        for: 0m
        labels:
          severity: info
        annotations:
          summary: "{{ $value }} holds of {{ $labels.job }} would outlive a killed job"
          description: "See lockctl hosts. Run an agent on those hosts, or use lockersh --failover."
      - alert: LockerdStillPaused
        expr: max by (job, check) (lockerd_health{check="pause"}) > 0
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "Grants of {{ $labels.job }} have been held back for 12 hours"
          description: "See lockctl pauses."
      - alert: LockerdUpgradeUnfinished
        expr: max by (job, check) (lockerd_health{check="upgrade"}) > 0
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "An upgrade of {{ $labels.job }} has been unfinished for a day"
          description: "lockctl status names the nodes."
      - alert: LockerdRotationUnfinished
        expr: max by (job, check) (lockerd_health{check="keys"}) > 0
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "The nodes of {{ $labels.job }} have had different keys for a day"
          description: "See lockctl members."
      - alert: LockerdDiskFills
        expr: lockerd_disk_free_bytes >= 0 and predict_linear(lockerd_disk_free_bytes[1h], 6 * 3600) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours"
          description: "Make room: a leader with a full disk refuses new locks."
      - alert: LockerdElections
        expr: max by (job) (changes(lockerd_raft_term[1h])) > 3
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "The cluster {{ $labels.job }} has had more than three elections in an hour"
          description: "Look for restarts, slow disks and a bad network."
      - alert: LockerdSlowCommits
        expr: lockerd_commit_latency_seconds > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A grant of {{ $labels.job }} takes more than 250 ms"
          description: "Compare lockerd_disk_write_seconds of the servers."
      - alert: LockerdRefusals
        expr: increase(lockerd_refusals_total[10m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has refused a request: {{ $labels.reason }}"
          description: "The log of that node names the sender."
      # These rules follow lockctl jobs --check, and end with lockctl dismiss. Only the leader counts, because another
      # server may be behind.
      # Jobs without a name, such as experiments that nobody repeats, have named="false". Route them by that label.
      - alert: LockerdJobFailed
        expr: |
          sum by (job, lock, user, named) (lockerd_job_open_failures and on (job, instance) lockerd_is_leader == 1) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A job of {{ $labels.user }} under the lock {{ $labels.lock }} has failed, and has not succeeded since"
          description: "Run lockctl logs --failed with that name. Then run the job again, or use lockctl dismiss."
      - alert: LockerdJobMissed
        expr: |
          max by (job, lock) (lockerd_job_overdue and on (job, instance) lockerd_is_leader == 1) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The scheduled job {{ $labels.lock }} has not succeeded in its usual time"
          description: "Run lockctl history with that name, and check cron on the job's hosts. For a retired job, use lockctl dismiss."
      - alert: LockerdJobInDoubt
        expr: |
          max by (job, lock) ((lockerd_job_host_overdue or lockerd_job_stuck) and on (job, instance) lockerd_is_leader == 1) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The job that holds {{ $labels.lock }} may have ended, or its host does not answer"
          description: "Run lockctl why with that name."
      - alert: LockerdJobsOmitted
        expr: |
          max by (job) (lockerd_jobs_omitted and on (job, instance) lockerd_is_leader == 1) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} jobs of the cluster {{ $labels.job }} are in trouble, and the metrics do not name them"
          description: "Run lockctl jobs --check as an administrator."
