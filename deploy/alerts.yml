# Prometheus alert rules for Nethical. The latency thresholds are the default SLO targets: 200 ms
# for p95 and 500 ms for p99.
#
# Each alert has a section in docs/operations/runbook.md. The `runbook` annotation is the path to
# that section from the repository root.
groups:
  # Service levels, summed over all nodes and their restarts. See docs/operations/service-levels.md.
  - name: nethical-slo
    interval: 1m
    rules:
      # A restarted node exports a tenant's budget only after it has served that tenant again.
      - record: nethical:slo_budget_ratio
        expr: >-
          max by (namespace, tenant, objective) (nethical_slo_budget_ratio)
          or max by (namespace, tenant, objective) (last_over_time(nethical_slo_budget_ratio[1d]))
      - record: nethical:slo_events:1h
        expr: sum by (namespace, tenant, objective) (increase(nethical_slo_events_total[1h]))
      - record: nethical:slo_burn_rate:5m
        expr: >-
          sum by (namespace, tenant, objective) (increase(nethical_slo_violations_total[5m]))
          / sum by (namespace, tenant, objective) (increase(nethical_slo_events_total[5m]))
          / max by (namespace, tenant, objective) (nethical:slo_budget_ratio)
      - record: nethical:slo_burn_rate:1h
        expr: >-
          sum by (namespace, tenant, objective) (increase(nethical_slo_violations_total[1h]))
          / sum by (namespace, tenant, objective) (increase(nethical_slo_events_total[1h]))
          / max by (namespace, tenant, objective) (nethical:slo_budget_ratio)

  # This rule reads 30 days of samples, so it runs less often and does not delay the others.
  - name: nethical-slo-monthly
    interval: 4m
    rules:
      - record: nethical:slo_burn_rate:30d
        expr: >-
          sum by (namespace, tenant, objective) (increase(nethical_slo_violations_total[30d]))
          / sum by (namespace, tenant, objective) (increase(nethical_slo_events_total[30d]))
          / max by (namespace, tenant, objective) (nethical:slo_budget_ratio)

  - name: nethical
    rules:
      - alert: NethicalNodeDown
        expr: up{job="nethical"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is down or unreachable"
          action: "Run `nethical status` against another node, and restart this node. A three-node cluster tolerates only one failed node."
          runbook: docs/operations/runbook.md#nethicalnodedown

      - alert: NethicalMetricsAbsent
        expr: absent(nethical_control_last_contact_seconds)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "No node is reporting metrics: the cluster is down, or Prometheus cannot reach it"
          action: "Run `nethical status`. If no node responds, restart the nodes. Otherwise, check the Prometheus targets."
          runbook: docs/operations/runbook.md#nethicalmetricsabsent

      - alert: NethicalPartitionsWithoutLeader
        expr: max(nethical_partitions_without_leader) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no leader, so their agents cannot get decisions"
          action: "Run `nethical status` to see the affected partitions, and restart any unreachable nodes."
          runbook: docs/operations/runbook.md#nethicalpartitionswithoutleader

      - alert: NethicalControlGroupUnreachable
        expr: nethical_control_last_contact_seconds > 10
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot reach the control group and has stopped making decisions"
          action: "Run `nethical status`. If other nodes are down, restart them. Otherwise, check this node's network."
          runbook: docs/operations/runbook.md#nethicalcontrolgroupunreachable

      # This alert only warns, because separate alerts page when agents cannot get decisions.
      - alert: NethicalDegraded
        expr: max(nethical_degradation_level) > 0
        for: 15m
        labels: { severity: warn }
        annotations:
          summary: "The cluster is degraded (level {{ $value }} of 4)"
          action: "Run `nethical status`, and request /readyz?verbose from the affected node to see which check fails."
          runbook: docs/operations/runbook.md#nethicaldegraded

      - alert: NethicalUnderReplicated
        expr: sum(nethical_partitions_under_replicated) > 0
        for: 10m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} partitions are under-replicated, so another node failure could make them unavailable"
          action: "Run `nethical status` to find unreachable nodes, and restart or replace them. If the cluster has fewer than three nodes, add nodes."
          runbook: docs/operations/runbook.md#nethicalunderreplicated

      - alert: NethicalReplicaBehind
        expr: min_over_time(nethical_replica_lag_entries[10m]) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "A replica is {{ $value }} log entries behind its leader on {{ $labels.instance }}"
          action: "Run `nethical status` to find the node that is not ready, and check its disk and network."
          runbook: docs/operations/runbook.md#nethicalreplicabehind

      - alert: NethicalPartitionMoveStalled
        expr: min(min_over_time(nethical_partition_moves_in_progress[1h])) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "Partition moves have been in progress for more than an hour"
          action: "Run `nethical node list` to see what each move is waiting for."
          runbook: docs/operations/runbook.md#nethicalpartitionmovestalled

      - alert: NethicalLatencyP95
        expr: histogram_quantile(0.95, sum by (le) (rate(nethical_latency_seconds_bucket[5m]))) > 0.2
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "The p95 decision latency is above 200 ms"
          action: "Check the disk sync latency and CPU usage of the hosts, and look for other workloads on them."
          runbook: docs/operations/runbook.md#nethicallatencyp95

      - alert: NethicalLatencyP99
        expr: histogram_quantile(0.99, sum by (le) (rate(nethical_latency_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The p99 decision latency is above 500 ms"
          action: "Check the disk sync latency and CPU usage of the hosts. Spikes of several seconds indicate leader elections."
          runbook: docs/operations/runbook.md#nethicallatencyp99

      - alert: NethicalErrors
        expr: sum(rate(nethical_errors_total[5m])) > 0.01 * sum(rate(nethical_actions_total[5m]))
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "The error rate is above 1% of decisions"
          action: "Query sum by (code) (rate(nethical_errors_total[5m])), and look up the error codes in docs/reference/errors.md."
          runbook: docs/operations/runbook.md#nethicalerrors

      - alert: NethicalNoQuorum
        expr: sum by (instance) (rate(nethical_errors_total{code=~"no-quorum|control-group-unreachable|clock-uncertain"}[1m])) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is refusing requests because it has no quorum or an unreliable clock"
          action: "Request /readyz?verbose from that node to see which check fails."
          runbook: docs/operations/runbook.md#nethicalnoquorum

      - alert: NethicalOutcomeUnknown
        expr: sum(increase(nethical_errors_total{code="outcome-unknown"}[10m])) > 0
        labels: { severity: warn }
        annotations:
          summary: "Some clients could not be told whether their action was decided"
          action: "Clients must retry with the same request id. A single burst of these errors is normal after a node crashes."
          runbook: docs/operations/runbook.md#nethicaloutcomeunknown

      - alert: NethicalWitnessConflict
        expr: sum(increase(nethical_witness_conflicts_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: "A witness has reported a conflicting history of the audit trail"
          action: "Preserve all disks as evidence. Compare the witness's last checkpoint with /log/cluster/checkpoint (see docs/concepts/audit-proofs.md)."
          runbook: docs/operations/runbook.md#nethicalwitnessconflict

      - alert: NethicalAuditCorruption
        expr: max by (instance) (nethical_audit_damaged_leaves) > 0
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has corrupt audit records that it cannot repair"
          action: "Run `nethical audit fsck --status` to see the affected records and why the repair failed."
          runbook: docs/operations/runbook.md#nethicalauditcorruption

      - alert: NethicalAuditSegmentsUnreadable
        expr: max by (instance) (nethical_audit_offload_unreadable_segments) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot read audit records that exist only in the backup"
          action: "Run `nethical audit storage` to see the affected records and the cause."
          runbook: docs/operations/runbook.md#nethicalauditsegmentsunreadable

      - alert: NethicalAuditMovesFail
        expr: sum by (instance) (increase(nethical_audit_warm_moves_failed_total[1h]) + increase(nethical_audit_offload_failed_total[1h])) > 3
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} cannot move old audit segments to the next storage tier"
          action: "Run `nethical audit storage` to see the error. The disk may be full, or the object store may be unreachable or missing a file."
          runbook: docs/operations/runbook.md#nethicalauditmovesfail

      - alert: NethicalBackupLate
        expr: max(nethical_backup_age_seconds) > 300
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The backup is {{ $value | humanizeDuration }} behind, so a restore would lose the data from that period"
          action: "Run `nethical backup status`. Check the object store and the nodes' credentials for it."
          runbook: docs/operations/runbook.md#nethicalbackuplate

      # The threshold of 50 hours tolerates one failed daily verification.
      - alert: NethicalBackupUnverified
        expr: max(nethical_backup_verified_age_seconds) > 50 * 3600
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "The backup has not been verified for {{ $value | humanizeDuration }}"
          action: "Read the log of the daily verification job, or run `nethical backup verify --config CONFIG`."
          runbook: docs/operations/runbook.md#nethicalbackupunverified

      - alert: NethicalStorageGrows
        expr: predict_linear(nethical_storage_bytes[6h], 7 * 86400) > 2 * nethical_storage_bytes > 10e9
        for: 1h
        labels: { severity: warn }
        annotations:
          summary: "The data on {{ $labels.instance }} is expected to double within a week"
          action: "Plan for a larger disk, lower the tier ages with nethical cluster home set, or shorten retention periods (see docs/operations/audit-storage.md)."
          runbook: docs/operations/runbook.md#nethicalstoragegrows

      - alert: NethicalDiskFillingUp
        expr: predict_linear(nethical_storage_free_bytes[6h], 3 * 86400) < 0
        for: 1h
        labels: { severity: warn }
        annotations:
          summary: "The disk of {{ $labels.instance }} is expected to be full within three days"
          action: "Enlarge the disk, or move old records to the cold tier sooner (see docs/operations/audit-storage.md)."
          runbook: docs/operations/runbook.md#nethicaldiskfillingup

      - alert: NethicalDiskFull
        expr: nethical_storage_low > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full; decisions stop if this happens on a majority of nodes"
          action: "Free space or enlarge the disk now. Run `df -h` and `nethical audit storage` to see what is using it. Do not delete files from the data directory."
          runbook: docs/operations/runbook.md#nethicaldiskfull

      - alert: NethicalReplicaDiverged
        expr: nethical_diverged_replicas > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "A replica on {{ $labels.instance }} has a different state than its peers"
          action: "Stop any upgrade, and run `nethical cluster checksum`."
          runbook: docs/operations/runbook.md#nethicalreplicadiverged

      - alert: NethicalCertificateExpiring
        expr: nethical_certificate_seconds_left < 14 * 86400
        labels: { severity: warn }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "Renew the certificate and replace its files. The node reloads them automatically."
          runbook: docs/operations/runbook.md#nethicalcertificateexpiring

      - alert: NethicalAddressesBanned
        expr: nethical_listener_banned_addresses > 0
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} has banned {{ $value }} client addresses for sending many bad requests"
          action: "Find the addresses in the nodes' logs. Add proxies to listener.proxies, and give your own clients valid credentials."
          runbook: docs/operations/runbook.md#nethicaladdressesbanned

      - alert: NethicalSlaBreached
        expr: >-
          nethical:slo_burn_rate:30d{objective="availability"} > 1
          or (nethical:slo_burn_rate:1h{objective!="availability"} > 1 and nethical:slo_events:1h >= 100)
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: 'The {{ $labels.objective }} objective of {{ or $labels.tenant "the tenants with default targets" }} is not met'
          action: "Resolve any error or latency alerts that are also firing."
          runbook: docs/operations/runbook.md#nethicalslabreached

      - alert: NethicalActorPanics
        expr: increase(nethical_actor_panics_total[10m]) > 0
        labels: { severity: warn }
        annotations:
          summary: "An agent's actor has panicked on {{ $labels.instance }}"
          action: "Find the cause in the node's log, and report it as a bug."
          runbook: docs/operations/runbook.md#nethicalactorpanics

      - alert: NethicalTaskPanics
        expr: increase(nethical_task_panics_total[10m]) > 0
        labels: { severity: warn }
        annotations:
          summary: "A background task has panicked on {{ $labels.instance }}"
          action: "Run `nethical node tasks` to see the task and the cause, and report it as a bug."
          runbook: docs/operations/runbook.md#nethicaltaskpanics

      - alert: NethicalDetectorFailures
        expr: sum by (result) (increase(nethical_detector_scans_total{result!="ok"}[10m])) > 0
        labels: { severity: warn }
        annotations:
          summary: "The external detector failed to scan actions: {{ $labels.result }}"
          action: "Check the detector's service, and search the nodes' logs for `external detector`."
          runbook: docs/operations/runbook.md#nethicaldetectorfailures

      - alert: NethicalNotificationsDelayed
        expr: max(nethical_deliveries_oldest_seconds) > 600
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "A notification has been undelivered for more than ten minutes"
          action: "Run `nethical channel list` to see the channel and its last error."
          runbook: docs/operations/runbook.md#nethicalnotificationsdelayed

      - alert: NethicalNotificationsDropped
        expr: sum(increase(nethical_deliveries_total{result="failed"}[1h])) > 0
        labels: { severity: warn }
        annotations:
          summary: "Notifications could not be delivered and were dropped"
          action: "Run `nethical channel list` to see the dropped notifications and their errors."
          runbook: docs/operations/runbook.md#nethicalnotificationsdropped

      - alert: NethicalApprovalsPending
        expr: max(nethical_approvals_oldest_seconds) > 1800
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "An approval has been pending for more than 30 minutes"
          action: "Run `nethical approval list`, and ask an approver to approve or deny the action."
          runbook: docs/operations/runbook.md#nethicalapprovalspending

      - alert: NethicalBudgetExhausted
        expr: max(nethical_budget_counters{state="exhausted"}) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "A budget is exhausted"
          action: "Run `nethical limit usage TENANT` to see which counters are exhausted."
          runbook: docs/operations/runbook.md#nethicalbudgetexhausted

      - alert: NethicalTableNearlyFull
        expr: max by (table) (nethical_table_fill_ratio) >= 0.8
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "The table {{ $labels.table }} is at least 80% full"
          action: "Run `nethical status`, which names the tenant, the effect and the remedy."
          runbook: docs/operations/runbook.md#nethicaltablenearlyfull
