# Prometheus alert rules for a NoKV cluster. Scrape all nodes of one cluster in one job whose name begins with "nokv".
groups:
  - name: nokv
    rules:
      - alert: NokvNodeDown
        expr: up{job=~"nokv.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start it again. After a minute of silence the replicas of a node are made anew on others.

      - alert: NokvUnhealthy
        expr: nokv_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no writes"
          description: Its path /health tells the cause.

      - alert: NokvNoControlLeader
        expr: max by (job) (nokv_cluster_control_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node reaches a leader of the control region"
          description: Nothing can be written. Start the nodes that are down.

      - alert: NokvKeysUnavailable
        expr: max by (job) (nokv_cluster_available) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Some keys have no region with a leader"
          description: Run nokv cluster status, and start the nodes that are down.

      - alert: NokvTooFewReplicas
        expr: max by (job) (nokv_cluster_short_regions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} regions have too few replicas"
          description: Add a node with nokv serve --join.

      - alert: NokvStoreSilent
        expr: min by (job, store) (nokv_cluster_store_silent_seconds) > 30 and max by (job, store) (nokv_cluster_store_bytes) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Store {{ $labels.store }} is silent, and regions still count on it"
          description: Start it again, or add a node that takes its replicas.

      - alert: NokvStoreSick
        expr: max by (job, store) (nokv_cluster_store_sick) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of store {{ $labels.store }} is slow, stalled or full"
          description: nokv cluster stores tells which. Mend the disk, or drain the store.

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
          summary: "Compactions of {{ $labels.instance }} do not keep up"
          description: Add a node, or use a faster disk.

      - alert: NokvBackgroundErrors
        expr: increase(nokv_background_errors_total[10m]) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: "Flushes or compactions of {{ $labels.instance }} fail"
          description: See its log.
