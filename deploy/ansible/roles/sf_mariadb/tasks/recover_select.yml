---
# Connects to no host.

- name: Check the request  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.assert:
    that:
      - sf_has_galera
      - ansible_limit is not defined and not ansible_check_mode
      - sf_galera_lost_hosts is subset(groups.mariadb)
      - groups.mariadb is not subset(sf_galera_lost_hosts)
    quiet: true
    fail_msg: >-
      this playbook needs sf_mariadb_mode: galera, and accepts neither --limit nor --check. sf_galera_lost names hosts
      of the group mariadb, with commas. If all are lost, use restore.yml
  run_once: true

- name: Note the addresses  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.set_fact:
    sf_addresses: "{{ hostvars | sf_addresses }}"
  run_once: true

- name: Select the other hosts
  ansible.builtin.group_by:
    key: sf_survivors
  when: inventory_hostname not in sf_galera_lost_hosts
  changed_when: false
