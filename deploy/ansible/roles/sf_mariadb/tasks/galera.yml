---
# Only if no host has any data. Otherwise Galera finds the newest data by itself.
- name: Form the cluster
  ansible.builtin.import_tasks: galera_found.yml
  when: inventory_hostname == groups.mariadb[0] and sf_mariadb_hosts | sf_galera_is_new

# Before any restart, because a member with a certificate of a new authority could not join the others.
# FLUSH SSL also reloads Galera's files.
- name: Load the certificates and the settings that need no restart
  ansible.builtin.command:
    cmd: "{{ sf_mariadb_client }}"
    stdin: |
      FLUSH LOCAL SSL;
      SELECT 'changed' FROM DUAL WHERE @@max_connections <> {{ sf_mariadb_max_connections }};
      SET GLOBAL max_connections = {{ sf_mariadb_max_connections }};
  register: sf_galera_loaded
  changed_when: sf_galera_loaded.stdout != ''
  when: sf_mariadb_host.in_cluster

- name: Erase the member that is to be rebuilt
  ansible.builtin.command: "{{ sf_galera_tool }} erase"
  changed_when: true
  when: inventory_hostname == sf_mariadb_rebuild

- name: Keep a new member from serving in a minority
  ansible.builtin.command:
    argv: "{{ [sf_galera_tool, 'view', '--first-floor'] + sf_galera_voters }}"
  register: sf_galera_floor
  changed_when: sf_galera_floor.stdout != ''
  when: sf_galera_voters != []

- name: Join the cluster
  ansible.builtin.import_tasks: galera_join.yml

- name: Stop awaiting the members that have left the inventory
  ansible.builtin.command:
    argv: "{{ [sf_galera_tool, 'keep'] + sf_galera_members }}"
  register: sf_galera_forgotten
  changed_when: sf_galera_forgotten.stdout != ''

# Before the restarts, which the floor of a larger cluster may not allow.
- name: Apply sf_galera_start_without_one
  ansible.builtin.import_tasks: galera_floor.yml
  when: sf_mariadb_in_run == groups.mariadb

- name: Find the members whose settings or certificate have changed
  ansible.builtin.command: "{{ sf_galera_tool }} outdated"
  register: sf_galera_outdated
  changed_when: false

- name: Do from one member what concerns the whole cluster
  when: inventory_hostname == sf_mariadb_in_run[0]
  block:
    - name: Restart these members, one at a time
      ansible.builtin.include_tasks: galera_restart.yml
      loop: "{{ sf_mariadb_in_run }}"
      loop_control:
        loop_var: sf_galera_restarted
      when: hostvars[sf_galera_restarted].sf_galera_outdated.stdout != ''

    - name: Check that the members form one cluster
      ansible.builtin.import_tasks: galera_wait.yml
      when: sf_mariadb_in_run == groups.mariadb

    - name: Set up the accounts
      ansible.builtin.import_tasks: accounts.yml

    - name: Create the database, and apply the grants
      ansible.builtin.command:
        cmd: "{{ sf_mariadb_client }} --abort-source-on-error"
        stdin: |
          {{ '' if sf_mariadb_host.has_data else sf_mariadb_create_database }}
          source /etc/mysql/fleet-grants.sql
      register: sf_mariadb_applied
      changed_when: sf_mariadb_applied.stdout is search('GRANT|REVOKE')

- name: Run the services that watch the member
  ansible.builtin.import_tasks: galera_services.yml
