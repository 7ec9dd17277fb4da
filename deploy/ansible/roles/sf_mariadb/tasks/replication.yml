---
- name: Start MariaDB
  ansible.builtin.systemd_service:
    name: mariadb
    state: started
    enabled: true
  when: not (ansible_check_mode and sf_missing_packages is changed)

- name: Read the server's state
  ansible.builtin.command:
    argv: [bash, -c, "{{ lookup('ansible.builtin.file', 'state.sh') }}"]
  register: sf_mariadb_probe
  changed_when: false
  check_mode: false

# From the servers and not from the inventory, so that a run never undoes a promotion.
- name: Find the primary
  ansible.builtin.set_fact:
    sf_mariadb_primary: "{{ sf_mariadb_found }}"
    sf_mariadb_needs_copy: "{{ inventory_hostname != sf_mariadb_found and sf_mariadb_empty }}"
    sf_mariadb_follows: >-
      {{ inventory_hostname != sf_mariadb_found and not sf_mariadb_empty and sf_mariadb_state.source != '' }}
  vars:
    sf_mariadb_found: "{{ lookup('ansible.builtin.template', 'primary.j2') | default('', true) | trim }}"
    sf_mariadb_empty: "{{ not sf_mariadb_state.has_data or inventory_hostname == sf_mariadb_rebuild }}"

- name: Stop if the primary is in doubt
  ansible.builtin.fail:
    msg: >-
      {{ 'sf_mariadb_rebuild names the primary' if sf_mariadb_primary else 'exactly one server must accept writes' }};
      {{ inventory_hostname }} has {{ sf_mariadb_probe.stdout_lines | join(', ') }}.
      See docs/operator/mariadb-replicas.md.
  when: sf_mariadb_primary in ['', sf_mariadb_rebuild]

# The files' times also reveal a restart that an interrupted run missed.
- name: Restart MariaDB if its configuration is newer
  ansible.builtin.shell: |
    set -eu
    [ /etc/mysql/mariadb.conf.d/90-fleet.cnf -nt /run/mysqld/mysqld.pid ] || exit 0
    systemctl restart mariadb
    echo restarted
  args:
    executable: /bin/bash
  register: sf_mariadb_restart
  changed_when: sf_mariadb_restart.stdout != ''
  throttle: 1

- name: Set up the accounts
  ansible.builtin.import_tasks: accounts.yml

- name: Apply the settings and grants
  ansible.builtin.command:
    cmd: "{{ sf_mariadb_client }} --abort-source-on-error"
    stdin: "{{ lookup('ansible.builtin.template', 'settings.sql.j2') }}source /etc/mysql/fleet-grants.sql"
  register: sf_mariadb_applied
  changed_when: sf_mariadb_applied.stdout is search('changed|GRANT|REVOKE')

- name: Set up replication
  ansible.builtin.include_tasks: replica.yml
  when: (sf_mariadb_follows or sf_mariadb_needs_copy) and not ansible_check_mode

- name: Report a former primary
  ansible.builtin.debug:
    msg: >-
      {{ inventory_hostname }} is read-only and does not replicate. To replace its data with a copy from
      {{ sf_mariadb_primary }}, run site.yml with -e sf_mariadb_rebuild={{ inventory_hostname }}.
  when: inventory_hostname != sf_mariadb_primary and not (sf_mariadb_follows or sf_mariadb_needs_copy)
