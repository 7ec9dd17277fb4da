---
# 40 for each API worker, 20 for each reconciler and each node without a token; see docs/reference/sizing.md.
sf_mariadb_max_connections: "{{ 100 + sf_mariadb_pools.values() | sum }}"
sf_mariadb_buffer_pool_mb: 512
# Further server options, such as {slow_query_log: 1}. A change restarts the servers.
sf_mariadb_options: {}
# For -e: a host whose database is replaced by a copy of the primary's.
sf_mariadb_rebuild: ""
