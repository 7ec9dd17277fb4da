---
- name: Wait until the member is back in the Galera cluster
  ansible.builtin.include_role:
    name: sf_mariadb
    tasks_from: galera_wait
  when: sf_patch_is_member

- name: Check the host's own servers
  ansible.builtin.import_tasks: stores.yml
  vars:
    sf_patch_checked_hosts: ["{{ inventory_hostname }}"]

- name: Wait until the API reads the ledger again
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['namespace', 'list'] }}"
  delegate_to: "{{ inventory_hostname if 'control' in group_names else sf_control_host }}"
  register: sf_patch_api
  changed_when: false
  until: sf_patch_api is not failed
  retries: "{{ sf_health_seconds | int // 5 }}"
  delay: 3
  when: inventory_hostname in sf_patch_server_hosts
