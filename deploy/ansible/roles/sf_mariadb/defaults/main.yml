---
# 40 for each API worker, and 20 for each reconciler; see docs/reference/sizing.md.
sf_mariadb_max_connections: "{{ 100 + sf_mariadb_pools.values() | sum }}"
sf_mariadb_buffer_pool_mb: 512
# Further server options, such as {slow_query_log: 1}. A change restarts the servers.
sf_mariadb_options: {}
# For -e: a host whose database is replaced by a copy of the primary's, or of another member's.
sf_mariadb_rebuild: ""
# The time that a Galera member has to join, which can include a full copy of the database.
sf_galera_join_seconds: 900
# true: no minority of the members serves, and after a full stop a majority starts without the rest.
sf_galera_start_without_one: false
# How long that majority waits for the rest.
sf_galera_start_wait_seconds: 600
# For recover-galera.yml, with -e: the hosts that will not return, with commas, and the answer to its question.
sf_galera_lost: ""
sf_galera_confirmed: false
# Also for that playbook: the lost hosts whose disks are erased or destroyed, so that they can never vote.
sf_galera_erased: ""
