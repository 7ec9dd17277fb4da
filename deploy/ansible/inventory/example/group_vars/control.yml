---
sf_cluster_config:
  CONFIRM_DATA_LOSS: true
  INCREMENTAL_SNAPSHOTS: true
  SHOW_NODES_TO_TENANTS: false
  STRICT_NAMES: true
  UNIQUE_NAMES: true
