---
# Runs after a schema migration, because MariaDB grants privileges only on tables that exist.

# Such a server gets its grants from the next site.yml.
- name: Skip the servers that are down and outside --limit
  ansible.builtin.ping:
  delegate_to: "{{ item }}"
  loop: "{{ groups.get('mariadb', []) }}"
  when: "'sf_addresses' not in hostvars[item]"  # only the hosts of this run have that fact
  register: sf_mariadb_reached
  ignore_unreachable: true
  any_errors_fatal: false  # it would override ignore_unreachable

- name: Grant access to new tables
  ansible.builtin.shell:
    # A replica must first apply the migration.
    cmd: |
      set -euo pipefail
      received=$(mariadb --vertical -e 'SHOW SLAVE STATUS' | sed -n 's/^ *Gtid_IO_Pos: //p')
      if [ "$({{ sf_mariadb_client }} -e "SELECT MASTER_GTID_WAIT('$received', 600)")" != 0 ]; then
        echo 'the replica has not applied the migration after 10 minutes' >&2
        exit 1
      fi
      {{ sf_mariadb_client }}
    stdin: "{{ lookup('ansible.builtin.template', 'fleet-grants.sql.j2') }}"
    executable: /bin/bash
  delegate_to: "{{ item }}"
  loop: "{{ sf_mariadb_reached.results | rejectattr('unreachable', 'defined') | map(attribute='item') }}"
  register: sf_mariadb_granted
  changed_when: sf_mariadb_granted.stdout is search('GRANT|REVOKE')
  when: not sf_has_galera

- name: Grant access to new tables on one Galera member
  when: sf_has_galera
  block:
    - name: Find the members that are synced
      ansible.builtin.command: "{{ sf_galera_tool }} wait 0"
      delegate_to: "{{ item }}"
      loop: "{{ sf_mariadb_reached.results | rejectattr('unreachable', 'defined') | map(attribute='item') }}"
      register: sf_galera_asked
      changed_when: false
      failed_when: false

    - name: Apply the grants
      ansible.builtin.command:
        cmd: "{{ sf_mariadb_client }}"
        stdin: "{{ lookup('ansible.builtin.template', 'fleet-grants.sql.j2') }}"
      delegate_to: "{{ item }}"
      # Ansible evaluates the loop also on the hosts that skip these tasks.
      loop: >-
        {{ (sf_galera_asked.results | default([]) | selectattr('rc', 'defined') | sort(attribute='rc'))[:1]
        | map(attribute='item') }}
      register: sf_mariadb_granted
      changed_when: sf_mariadb_granted.stdout is search('GRANT|REVOKE')
