---
# Renders what the roles send to MariaDB and Redis, for test_accounts.py.
- hosts: all
  gather_facts: false
  vars_files:
    - ../../deploy/ansible/roles/sf_mariadb/vars/main.yml
    - ../../deploy/ansible/roles/sf_mariadb/defaults/main.yml
    - ../../deploy/ansible/roles/sf_redis/vars/main.yml
  vars:
    sf_secrets_dir: "{{ inventory_dir }}"
    sf_addresses: {db: 127.0.0.1}
    sf_node_name: db
    sf_has_galera: false
    sf_redis_nodes: {}
    folder: "{{ playbook_dir }}/../../deploy/ansible/roles"
    rendered:
      accounts: "{{ lookup('template', folder ~ '/sf_mariadb/templates/accounts.sql.j2') }}"
      grants: "{{ lookup('template', folder ~ '/sf_mariadb/templates/fleet-grants.sql.j2') }}"
      acl: "{{ lookup('template', folder ~ '/sf_redis/templates/acl.j2', template_vars={'item': 'redis-server'}) }}"
      connections: "{{ sf_mariadb_max_connections }}"
  roles: [sf_accounts]
  tasks:
    - copy:
        content: "{{ rendered | to_json }}"
        dest: "{{ inventory_dir }}/rendered.json"
