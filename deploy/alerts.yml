# Alerts on the names that every node serves. The latency targets are p95 200 ms, p99 500 ms.
# Each alert has an entry in docs/operations/runbook.md. `runbook` leads there from the repository's root.
groups:
  - name: nethical
    rules:
      - alert: NethicalNodeDown
        expr: up{job="nethical"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Run `nethical status` against another node; one node of three may be missing, two may not."
          runbook: docs/operations/runbook.md#nethicalnodedown

      - alert: NethicalMetricsAbsent
        expr: absent(nethical_control_last_contact_seconds)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "no node reports: all agents wait, or Prometheus cannot reach the nodes"
          action: "Run `nethical status`. If nobody answers, start the nodes again."
          runbook: docs/operations/runbook.md#nethicalmetricsabsent

      - alert: NethicalPartitionsWithoutLeader
        expr: max(nethical_partitions_without_leader) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no leader: their agents wait"
          action: "`nethical status` says in its first line whom this concerns, and names the next command."
          runbook: docs/operations/runbook.md#nethicalpartitionswithoutleader

      - alert: NethicalControlGroupUnreachable
        expr: nethical_control_last_contact_seconds > 10
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot reach the control group and decides nothing"
          action: "Run `nethical status`. If it names other nodes as gone, start them; else look at this node's network."
          runbook: docs/operations/runbook.md#nethicalcontrolgroupunreachable

      # What stops agents has alerts of its own, which page.
      - alert: NethicalDegraded
        expr: max(nethical_degradation_level) > 0
        for: 15m
        labels: { severity: warn }
        annotations:
          summary: "a node is at degradation level {{ $value }} of 4"
          action: "`nethical status` and GET /readyz?verbose on that node say what is missing."
          runbook: docs/operations/runbook.md#nethicaldegraded

      - alert: NethicalUnderReplicated
        expr: sum(nethical_partitions_under_replicated) > 0
        for: 10m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} partitions lack copies: the loss of another node may stop agents"
          action: "`nethical status` names the missing nodes. Start them, replace them, or add nodes."
          runbook: docs/operations/runbook.md#nethicalunderreplicated

      - alert: NethicalReplicaBehind
        expr: min_over_time(nethical_replica_lag_entries[10m]) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "a replica lacks {{ $value }} entries that its leader on {{ $labels.instance }} has"
          action: "Find the node that is not ready with `nethical status`. Look at its disk and network."
          runbook: docs/operations/runbook.md#nethicalreplicabehind

      - alert: NethicalPartitionMoveStalled
        expr: min(min_over_time(nethical_partition_moves_in_progress[1h])) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "partitions have been on their way to other nodes for over an hour"
          action: "`nethical node list` says what each of them waits for."
          runbook: docs/operations/runbook.md#nethicalpartitionmovestalled

      - alert: NethicalLatencyP95
        expr: histogram_quantile(0.95, sum by (le) (rate(nethical_latency_seconds_bucket[5m]))) > 0.2
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "p95 is above 200 ms"
          action: "Look at disk sync times and at what shares the machine."
          runbook: docs/operations/runbook.md#nethicallatencyp95

      - alert: NethicalLatencyP99
        expr: histogram_quantile(0.99, sum by (le) (rate(nethical_latency_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "p99 is above 500 ms"
          action: "As for p95; elections show as steps of seconds."
          runbook: docs/operations/runbook.md#nethicallatencyp99

      - alert: NethicalErrors
        expr: sum(rate(nethical_errors_total[5m])) > 0.01 * sum(rate(nethical_actions_total[5m]))
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "more than one error for a hundred decisions"
          action: "sum by (code) (rate(nethical_errors_total[5m])) names the codes; docs/reference/errors.md says what each means."
          runbook: docs/operations/runbook.md#nethicalerrors

      - alert: NethicalNoQuorum
        expr: sum by (instance) (rate(nethical_errors_total{code=~"no-quorum|control-group-unreachable|clock-uncertain"}[1m])) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses decisions"
          action: "GET /readyz?verbose on that node names the check that fails."
          runbook: docs/operations/runbook.md#nethicalnoquorum

      - alert: NethicalOutcomeUnknown
        expr: sum(increase(nethical_errors_total{code="outcome-unknown"}[10m])) > 0
        labels: { severity: warn }
        annotations:
          summary: "clients were told that an outcome is unknown"
          action: "They must ask again with the same request id. One burst after a crash is expected."
          runbook: docs/operations/runbook.md#nethicaloutcomeunknown

      - alert: NethicalWitnessConflict
        expr: sum(increase(nethical_witness_conflicts_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: "a witness has seen another history of the cluster log"
          action: "Compare the witness's last checkpoint with /log/cluster/checkpoint; docs/concepts/audit-proofs.md says what it keeps."
          runbook: docs/operations/runbook.md#nethicalwitnessconflict

      - alert: NethicalAuditCorruption
        expr: max by (instance) (nethical_audit_damaged_leaves) > 0
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has damaged audit entries and cannot repair them"
          action: "`nethical audit fsck --status` names the entries and why no other replica could repair them."
          runbook: docs/operations/runbook.md#nethicalauditcorruption

      - alert: NethicalAuditMovesFail
        expr: sum by (instance) (increase(nethical_audit_warm_moves_failed_total[1h]) + increase(nethical_audit_offload_failed_total[1h])) > 3
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} cannot move old audit segments"
          action: "`nethical audit storage` says why: a full disk, or an object store that is away or has lost a file."
          runbook: docs/operations/runbook.md#nethicalauditmovesfail

      - alert: NethicalBackupLate
        expr: max(nethical_backup_age_seconds) > 300
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the backup is {{ $value | humanizeDuration }} behind: a restore would lose what came since"
          action: "Run `nethical backup status`. Look at the object store and the nodes' credentials for it."
          runbook: docs/operations/runbook.md#nethicalbackuplate

      # A daily verification may fail once.
      - alert: NethicalBackupUnverified
        expr: max(nethical_backup_verified_age_seconds) > 50 * 3600
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "the backup has not been verified for {{ $value | humanizeDuration }}"
          action: "Read the log of the daily job, or run `nethical backup verify --config CONFIG`."
          runbook: docs/operations/runbook.md#nethicalbackupunverified

      - alert: NethicalStorageGrows
        expr: predict_linear(nethical_storage_bytes[6h], 7 * 86400) > 2 * nethical_storage_bytes > 10e9
        for: 1h
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} will have twice its bytes within a week"
          action: "Plan the disk. audit.warm_after_s, audit.cold_after_s and tenants' retention say what becomes of old segments; docs/operations/audit-storage.md."
          runbook: docs/operations/runbook.md#nethicalstoragegrows

      - alert: NethicalDiskFillingUp
        expr: predict_linear(nethical_storage_free_bytes[6h], 3 * 86400) < 0
        for: 1h
        labels: { severity: warn }
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full within three days"
          action: "Give the node a larger disk, or move old records away: docs/operations/audit-storage.md."
          runbook: docs/operations/runbook.md#nethicaldiskfillingup

      - alert: NethicalDiskFull
        expr: nethical_storage_low > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full; a second one like it stops agents"
          action: "Free space on it now; `df -h` and `nethical audit storage` show what takes it."
          runbook: docs/operations/runbook.md#nethicaldiskfull

      - alert: NethicalCertificateExpiring
        expr: nethical_certificate_seconds_left < 14 * 86400
        labels: { severity: warn }
        annotations:
          summary: "a certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          action: "Put a new one in the place of its files; the node takes it over by itself."
          runbook: docs/operations/runbook.md#nethicalcertificateexpiring

      - alert: NethicalAddressesBanned
        expr: nethical_listener_banned_addresses > 0
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} ignores {{ $value }} addresses after many bad requests"
          action: "Its log names them. A proxy belongs into listener.proxies; a client with an old key needs a new one."
          runbook: docs/operations/runbook.md#nethicaladdressesbanned

      - alert: NethicalSlaBreached
        expr: max by (instance) (nethical_sla_status{status="breached"}) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} breaks what tenants are promised"
          action: "`nethical stats sla` names the tenants, over all nodes, and whether it is availability or latency."
          runbook: docs/operations/runbook.md#nethicalslabreached

      - alert: NethicalActorPanics
        expr: increase(nethical_actor_panics_total[10m]) > 0
        labels: { severity: warn }
        annotations:
          summary: "an agent's actor on {{ $labels.instance }} has panicked"
          action: "The node's log has the reason. Report it."
          runbook: docs/operations/runbook.md#nethicalactorpanics

      - alert: NethicalTaskPanics
        expr: increase(nethical_task_panics_total[10m]) > 0
        labels: { severity: warn }
        annotations:
          summary: "a background task of {{ $labels.instance }} has panicked"
          action: "`nethical node tasks` names the task and the reason. Report it."
          runbook: docs/operations/runbook.md#nethicaltaskpanics

      - alert: NethicalNotificationsDelayed
        expr: max(nethical_deliveries_oldest_seconds) > 600
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "a notification has waited for more than ten minutes"
          action: "`nethical channel list` names the channel and the error."
          runbook: docs/operations/runbook.md#nethicalnotificationsdelayed

      - alert: NethicalNotificationsDropped
        expr: sum(increase(nethical_deliveries_total{result="failed"}[1h])) > 0
        labels: { severity: warn }
        annotations:
          summary: "notifications were given up"
          action: "`nethical channel list` names their audit entries and the errors."
          runbook: docs/operations/runbook.md#nethicalnotificationsdropped

      - alert: NethicalApprovalsPending
        expr: max(nethical_approvals_oldest_seconds) > 1800
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "an approval has waited for more than half an hour"
          action: "`nethical approval list` shows what waits."
          runbook: docs/operations/runbook.md#nethicalapprovalspending

      - alert: NethicalBudgetExhausted
        expr: max(nethical_budget_counters{state="exhausted"}) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "a budget is used up"
          action: "`nethical limit usage TENANT` shows the fullest counters."
          runbook: docs/operations/runbook.md#nethicalbudgetexhausted
