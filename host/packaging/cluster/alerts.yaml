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
          description: Restart the node. After one minute without a heartbeat, its regions are re-replicated on other stores.

      - alert: NokvUnhealthy
        expr: nokv_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes"
          description: The /health endpoint of the node shows the cause.

      - alert: NokvNoControlLeader
        expr: max by (job) (nokv_cluster_control_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node can reach the leader of the control region"
          description: Nothing can be written. Start the nodes that are down; if their disks are lost, see nokv cluster recover.

      - alert: NokvKeysUnavailable
        expr: max by (job) (nokv_cluster_available) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Some keys are in a region without a leader"
          description: Run nokv cluster status, and start the nodes that are down.

      - alert: NokvNoFaultTolerance
        expr: max by (job) (nokv_cluster_tolerated_failures) == 0 and max by (job) (nokv_cluster_stores) >= 3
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
          summary: "{{ $value }} replicas on store {{ $labels.store }} do not catch up"
          description: Check the node's disk and network, or raise the snapshot rate.

      - alert: NokvTooFewReplicas
        expr: max by (job) (nokv_cluster_short_regions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} regions are under-replicated"
          description: Add a node with nokv serve --join.

      - alert: NokvStoreSilent
        expr: min by (job, store) (nokv_cluster_store_silent_seconds) > 30 and max by (job, store) (nokv_cluster_store_replicas) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Store {{ $labels.store }} sends no heartbeats but still holds replicas"
          description: Restart the node, or add a node to take over its replicas.

      - alert: NokvStoreSick
        expr: max by (job, store) (nokv_cluster_store_sick) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of store {{ $labels.store }} is slow, stalled or full"
          description: nokv cluster stores shows which. Fix the disk, or drain the store.

      - alert: NokvDiskFillsUp
        expr: max by (job, store) (predict_linear(nokv_cluster_store_free_bytes[1h], 4 * 3600)) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of store {{ $labels.store }} will be full within four hours"
          description: Add a node, or delete data.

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
