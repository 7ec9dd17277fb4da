---
# After a crash, older servers cut their binary log if rpl_semi_sync_slave_enabled is set, even on a primary. Its
# replicas then have transactions that it lacks (MDEV-33465). The first long-term releases with the fix are 10.11.9 and
# 11.4.3; the series between them are no longer maintained.

- name: Read MariaDB's version
  ansible.builtin.command: "{{ sf_mariadb_server }} --version"
  register: sf_mariadb_program
  changed_when: false
  check_mode: false

- name: Stop if MariaDB is too old to replicate
  ansible.builtin.assert:
    that:
      - sf_mariadb_version is version('10.11.9', '>=')
      - sf_mariadb_version is version('11', '<') or sf_mariadb_version is version('11.4.3', '>=')
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }} has MariaDB {{ sf_mariadb_version }}; replication needs 10.11.9 or a later 10.11, or
      11.4.3 or newer. Upgrade the package mariadb-server.
  vars:
    sf_mariadb_version: "{{ sf_mariadb_program.stdout | regex_search('[0-9]+[.][0-9]+[.][0-9]+') }}"
