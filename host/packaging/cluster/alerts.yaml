# Prometheus alert rules for a NoKV cluster. Scrape all nodes of one cluster in one job whose name begins with "nokv".
groups:
  - name: nokv
    rules:
      - alert: NokvNodeDown
        expr: up{job=~"nokv.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: Restart the node. After five minutes without a heartbeat (the setting replace-after), its regions are re-replicated on other nodes.

      - alert: NokvUnhealthy
        expr: nokv_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails reads, or rejects writes or connections"
          description: The /health endpoint of the node shows the cause.

      - alert: NokvNoControlLeader
        expr: max by (job) (nokv_cluster_control_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node can reach the leader of the control region"
          description: Nothing can be written. Start the nodes that are down; if their disks are lost, see nokv cluster recover.

      - alert: NokvKeysUnavailable
        expr: max by (job) (nokv_cluster_available) == 0 unless (max by (job) (nokv_cluster_full_regions) > 0 and max by (job) (nokv_cluster_leaderless_regions) == 0)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Some keys are in a region without a leader"
          description: Run nokv cluster status, and start the nodes that are down.

      - alert: NokvNoFaultTolerance
        expr: max by (job) (nokv_cluster_tolerated_failures) == 0 and sum by (job) (max by (job, store) (nokv_cluster_store_good)) >= 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The failure of one more node would cause an outage"
          description: Do not stop any node. nokv cluster status shows which one is down or behind.

      - alert: NokvReplicasBehind
        expr: min by (job, store) (nokv_cluster_store_behind_voters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on node {{ $labels.store }} do not catch up"
          description: Check the node's disk and network, or raise the snapshot rate.

      - alert: NokvTooFewReplicas
        expr: max by (job) (nokv_cluster_short_regions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} regions are under-replicated"
          description: Add a node with nokv serve --join. To stay with fewer nodes, lower nokv cluster set replicas.

      - alert: NokvStoreSilent
        expr: min by (job, store) (nokv_cluster_store_silent_seconds) > 30 and max by (job, store) (nokv_cluster_store_replicas) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.store }} sends no heartbeats but still holds replicas"
          description: Restart the node, or add a node to take over its replicas.

      - alert: NokvStoreSick
        expr: max by (job, store) (nokv_cluster_store_sick) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.store }} is slow, stalled or full"
          description: nokv cluster stores shows which. Fix the disk, or drain the node.

      - alert: NokvDiskFillsUp
        expr: max by (job, store) (predict_linear(nokv_cluster_store_free_bytes[1h], 4 * 3600)) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.store }} will be full within four hours"
          description: Add a node, or delete data.

      - alert: NokvStoreLowOnSpace
        expr: max by (job, store) (nokv_cluster_store_low_space) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.store }} is nearly full"
          description: Add a node, or delete data.

      - alert: NokvDiskLow
        expr: nokv_disk_free_bytes < 2^30 or predict_linear(nokv_disk_free_bytes[1h], 4 * 3600) < 0 unless on (job) nokv_cluster_control_up
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or fills quickly"
          description: Free space, or enlarge the disk.

      - alert: NokvDisksFull
        expr: max by (job) (nokv_cluster_full_regions) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} regions refuse new data because disks are full"
          description: Delete data, add a node, or enlarge the disks.

      - alert: NokvCertificateExpiresSoon
        expr: nokv_certificate_expires_in_seconds < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} needs renewal"
          description: Replace the files. The process reloads them without a restart.

      - alert: NokvCertificateExpires
        expr: nokv_certificate_expires_in_seconds < 86400
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within a day, or has expired"
          description: Replace the files now. New connections fail with an expired certificate.

      - alert: NokvBackupStopped
        expr: max by (job) (nokv_cluster_stopped_backups) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A backup --follow has stopped storing changes"
          description: Start it again. Changes older than the GC lifetime cannot be stored afterwards.

      - alert: NokvBackupBehind
        expr: nokv_backup_age_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.instance }} lacks the writes of the last {{ $value | humanizeDuration }}"
          description: A standalone server names the cause in /health. For a cluster, see the output of backup --follow.

      - alert: NokvBackupBaseFailing
        expr: nokv_backup_base_failing == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot finish a base backup"
          description: /health names the cause. Restores get slower, and after the loss of a file they fail.

      - alert: NokvBackupPruneFailing
        expr: nokv_backup_prune_failing == 1
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot remove old backups"
          description: /health names the cause. The destination grows meanwhile.

      - alert: NokvWritesThrottled
        expr: nokv_write_throttle_active == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Compactions of {{ $labels.instance }} are falling behind"
          description: Add a node, or use a faster disk.

      - alert: NokvBackgroundErrors
        expr: increase(nokv_background_errors_total[10m]) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: "Flushes or compactions of {{ $labels.instance }} fail"
          description: Check the log of the node.

      - alert: NokvCondition
        expr: nokv_conditions{condition=~"reload|cut_off|heartbeats|master_link|failover|replica_link|replica_lag|full_syncs|write_stall"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.condition }}"
          description: Its /health has the cause and the next action.
