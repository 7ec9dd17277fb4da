---
sf_cluster_config:
  SHOW_NODES_TO_TENANTS: false
  STRICT_NAMES: true
