---
sf_accounts_seed_file: "{{ sf_secrets_dir }}/accounts.seed"
sf_accounts_files: ["{{ sf_accounts_seed_file }}", "{{ sf_accounts_seed_file }}.old"]
sf_accounts_wanted: "{{ (groups.get('mariadb', []) + groups.get('redis', [])) | length > 0 }}"
sf_accounts_minimums:
  sf_mariadb_max_connections: 50
  sf_mariadb_buffer_pool_mb: 32
  sf_galera_join_seconds: 1
  sf_galera_start_wait_seconds: 10
  sf_redis_maxmemory_mb: 16
  sf_redis_down_after_ms: 1000
