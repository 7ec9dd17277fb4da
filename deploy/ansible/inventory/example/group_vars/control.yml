---
sf_cluster_config:
  INCREMENTAL_SNAPSHOTS: true
  SHOW_NODES_TO_TENANTS: false
  STRICT_NAMES: true
