---
# The servers of site.yml without fleet's daemons, for test_replicated_servers.py and test_galera_servers.py.
- hosts: all
  gather_facts: false
  any_errors_fatal: true
  vars:
    sf_node_name: n1
    sf_addresses: "{{ dict(groups.all | zip(groups.all | map('extract', hostvars, 'ansible_host'))) }}"
  roles:
    - {role: sf_defaults, tags: always}
    - {role: sf_accounts, tags: always}
    - {role: sf_tls, tags: tls}
    - {role: sf_mariadb, tags: mariadb, when: "'mariadb' in group_names"}
    - {role: sf_redis, tags: redis, when: "'redis' in group_names"}
  tasks:
    - import_role: {name: sf_mariadb, tasks_from: grants}
      run_once: true
      tags: [never, grants]
    - copy:
        content: "{{ {'database': sf_accounts_database_urls, 'redis': sf_accounts_redis_urls} | to_json }}"
        dest: "{{ sf_secrets_dir }}/urls.json"
      delegate_to: localhost
      run_once: true
      when: not ansible_check_mode
      no_log: true
      tags: always
