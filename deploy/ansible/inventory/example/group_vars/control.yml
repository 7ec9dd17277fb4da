---
sf_cluster_config:
  CONFIRM_DATA_LOSS: true
  INCREMENTAL_SNAPSHOTS: true
  STRICT_NAMES: true
  UNIQUE_NAMES: true
