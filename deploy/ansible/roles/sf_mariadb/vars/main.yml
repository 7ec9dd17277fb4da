---
sf_mariadb_client: mariadb --batch --skip-column-names
sf_mariadb_server: /usr/sbin/mariadbd
sf_mariadb_create_database: CREATE DATABASE IF NOT EXISTS fleet CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
sf_mariadb_replicated: "{{ groups.mariadb | length > 1 and not sf_has_galera }}"
sf_mariadb_state: "{{ sf_mariadb_probe.stdout | from_yaml }}"

sf_galera_tool: /usr/local/sbin/sf-galera
sf_galera_records: /var/lib/sf-galera
sf_galera_tls: /etc/mysql/galera
sf_galera_hosts: "{{ groups.mariadb | map('extract', sf_addresses) | map('sf_url_host') | list }}"
sf_galera_cluster_address: "gcomm://{{ sf_galera_hosts | sort | product([4567]) | map('join', ':') | join(',') }}"
sf_galera_own_host: "{{ sf_addresses[inventory_hostname] | sf_url_host }}"
sf_galera_members: "{{ sf_galera_hosts | product([3306]) | map('join', ':') | list }}"
# The setting of any member counts for all, because a vote relies on the floor of the members that are away.
sf_galera_voters: >-
  {{ sf_galera_members if groups.mariadb | map('extract', hostvars)
  | map(attribute='sf_galera_start_without_one', default=false) | map('bool') is any else [] }}
sf_galera_services: "{{ ['sf-galera-watchdog'] + (['sf-galera-majority'] if sf_galera_voters else []) }}"
sf_galera_python: /opt/sf/venv/bin/python
sf_galera_lost_hosts: "{{ sf_galera_lost | string | split(',') | map('trim') | select | list }}"
# What preflight.yml found on the servers of this run, by host.
sf_mariadb_hosts: >-
  {{ dict(sf_mariadb_in_run | zip(sf_mariadb_in_run | map('extract', hostvars, 'sf_mariadb_host'))) }}
sf_mariadb_in_run: "{{ groups.mariadb | select('in', ansible_play_hosts) | list }}"

# The connections that the daemons' pools can hold; see docs/reference/sizing.md.
sf_mariadb_pools:
  api: >-
    {{ 40 * groups.get('control', []) | map('extract', hostvars)
    | map(attribute='sf_api_workers', default=2) | map('int') | sum }}
  reconciler: "{{ 20 * groups.get('control', []) | length }}"

# A commit that waits for a replica keeps its connection after its client has given up. Without these limits such
# commits would take all connections, and the replica that they wait for could not log in.
sf_mariadb_account_connections:
  api: "{{ [1, (sf_mariadb_pools.api * sf_mariadb_pool_factor) | int] | max }}"
  reconciler: "{{ [1, (sf_mariadb_pools.reconciler * sf_mariadb_pool_factor) | int] | max }}"
  schema: 12
  backup: 3
  replication: 0  # no limit
  watchdog: 8
# The daemons share all but 30 connections: 15 of schema and backup, and 15 that stay free for replicas and root.
sf_mariadb_pool_factor: "{{ (sf_mariadb_max_connections | int - 30) / [1, sf_mariadb_pools.values() | sum] | max }}"

sf_mariadb_accounts: >-
  {{ ['api', 'reconciler', 'schema', 'backup', 'replication'] + (['watchdog'] if sf_has_galera else []) }}
sf_mariadb_server_grants:
  replication: [REPLICATION SLAVE]
  # For the binary log position of a dump.
  backup: [BINLOG MONITOR]
sf_mariadb_database_grants:
  schema: [SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, DROP, INDEX, REFERENCES]
  backup: [SELECT]
# Every table needs a line. PRIVILEGE:column limits a privilege to one column.
sf_mariadb_table_grants:
  alembic_version: {api: [SELECT], reconciler: [SELECT]}
  backtests: {api: &all [SELECT, INSERT, UPDATE, DELETE], reconciler: []}
  charges: {api: *all, reconciler: *all}
  cluster_capacity: {api: [SELECT, UPDATE], reconciler: [SELECT, UPDATE]}
  condition_mutes: {api: *all, reconciler: [SELECT]}
  conditions: {api: [SELECT], reconciler: *all}
  config: {api: *all, reconciler: [SELECT, INSERT]}
  decision_bases: &append_only {api: [SELECT, INSERT], reconciler: [SELECT, INSERT, DELETE]}
  decisions: *append_only
  disk_snapshots: {api: *all, reconciler: [SELECT, INSERT, UPDATE:rotating]}
  events: *append_only
  fencings: {api: [SELECT, INSERT], reconciler: *all}
  forgotten_events: {api: [SELECT], reconciler: &no_delete [SELECT, INSERT, UPDATE]}
  former_names: {api: *no_delete, reconciler: *all}
  grants: {api: *all, reconciler: [SELECT:suspended]}
  group_turns: {api: *all, reconciler: []}
  idempotency_keys: {api: *all, reconciler: [SELECT:namespace, SELECT:idempotency_key, SELECT:created_at, DELETE]}
  identity_provider: {api: *all, reconciler: []}
  # After lost writes, the reconciler records a guest, and with it a lost namespace or a stand-in for its image.
  images: {api: *all, reconciler: [SELECT, INSERT, UPDATE:name, UPDATE:removed_at]}
  instance_addresses: {api: [SELECT, INSERT, DELETE], reconciler: [SELECT, INSERT, DELETE]}
  instance_discs: {api: [SELECT, INSERT, DELETE], reconciler: [SELECT, INSERT, DELETE]}
  instance_tags: {api: [SELECT, INSERT, DELETE], reconciler: [SELECT, INSERT, DELETE]}
  instances: {api: *no_delete, reconciler: *all}
  job_leases: {api: *no_delete, reconciler: []}
  leases: {api: [SELECT], reconciler: *no_delete}
  maintenance_guests: {api: *all, reconciler: *all}
  maintenance_nodes: {api: *all, reconciler: *all}
  namespace_claims: {api: *all, reconciler: [SELECT, UPDATE, DELETE]}
  # The reconciler removes expired keys. It cannot read or write a hash.
  namespace_keys: {api: *all, reconciler: [SELECT:namespace, SELECT:name, SELECT:expires_at, SELECT:suspended, DELETE]}
  namespace_quotas: {api: *all, reconciler: [SELECT, UPDATE]}
  # An update of created_at locks the namespace.
  namespaces: {api: *no_delete, reconciler: [SELECT, INSERT, UPDATE:created_at]}
  networks: {api: *all, reconciler: [SELECT, UPDATE:last_address, UPDATE:second_last_address]}
  node_blocks: {api: *no_delete, reconciler: *no_delete}
  node_gpus: {api: *all, reconciler: *all}
  node_labels: {api: [SELECT, INSERT, DELETE], reconciler: [SELECT]}
  node_load: {api: [SELECT, DELETE], reconciler: [SELECT, INSERT, DELETE]}
  node_metrics: {api: *all, reconciler: [SELECT, UPDATE:sample_at, UPDATE:guest_loads_at, DELETE]}
  node_resources: {api: *all, reconciler: *all}
  node_spawns: {api: *all, reconciler: *all}
  nodes: {api: *no_delete, reconciler: [SELECT, UPDATE]}
  notification_tests: {api: *all, reconciler: [SELECT, UPDATE]}
  notifications: {api: [SELECT], reconciler: *all}
  operations: {api: *no_delete, reconciler: *all}
  people: {api: *all, reconciler: []}
  pool_identities: {api: *all, reconciler: *all}
  revocations: {api: [SELECT, INSERT, DELETE], reconciler: []}
  rule_watches: {api: [SELECT, INSERT, DELETE], reconciler: [SELECT, INSERT, DELETE]}
  scheduler_node_capacity: {api: *all, reconciler: *all}
  sessions: {api: *all, reconciler: []}
  shared_addresses: {api: [SELECT, INSERT, DELETE], reconciler: [SELECT, INSERT, DELETE]}
  snapshot_checks: {api: *all, reconciler: [SELECT]}
  snapshot_holds: {api: *all, reconciler: [SELECT]}
  snapshot_hosts: {api: *all, reconciler: [SELECT]}
  snapshot_policies: {api: *all, reconciler: [SELECT]}
  snapshot_schedules: {api: *all, reconciler: *all}
  storages: {api: *no_delete, reconciler: *no_delete}
  summaries: {api: *no_delete, reconciler: *no_delete}
  task_moves: {api: *no_delete, reconciler: *all}
  tasks: {api: *no_delete, reconciler: *all}
  upgrade_digests: {api: [], reconciler: []}
  upgrades: {api: [], reconciler: []}
  writer_slots: {api: *no_delete, reconciler: *no_delete}
