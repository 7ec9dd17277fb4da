---
# Reads the hosts and changes nothing.

- name: Survey the servers
  ansible.builtin.import_tasks: survey.yml

- name: Check the servers against the inventory
  ansible.builtin.assert:
    that: sf_mariadb_faults == []
    quiet: true
    fail_msg: "{{ sf_mariadb_faults | join('\n') }}"
  vars:
    sf_mariadb_modes: >-
      {{ dict(groups.mariadb | zip(groups.mariadb | map('extract', hostvars)
      | map(attribute='sf_mariadb_mode', default='replication'))) }}
    sf_mariadb_faults: >-
      {{ sf_mariadb_hosts | sf_mode_faults(sf_mariadb_modes, converting=sf_converting | default(false) | bool)
      or (sf_mariadb_hosts | sf_galera_faults(sf_galera_hosts, rebuilt=sf_mariadb_rebuild) if sf_has_galera else []) }}
  when: inventory_hostname == sf_mariadb_in_run[0]

- name: Warn of a cluster that could not be formed like this
  ansible.builtin.debug:
    msg: "warning: {{ item }}"
  loop: "{{ sf_mariadb_hosts | sf_galera_flaws(groups.mariadb | length) if sf_has_galera else [] }}"
  when: inventory_hostname == sf_mariadb_in_run[0]
