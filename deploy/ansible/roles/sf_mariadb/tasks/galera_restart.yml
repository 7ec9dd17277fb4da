---
- name: Wait until the cluster can spare a member
  ansible.builtin.import_tasks: galera_wait.yml

- name: Restart the member {{ sf_galera_restarted }}
  ansible.builtin.shell: |
    set -eu
    systemctl stop mariadb
    {{ sf_galera_tool }} join
    {{ sf_galera_tool }} wait {{ sf_galera_join_seconds }} {{ groups.mariadb | length }}
  delegate_to: "{{ sf_galera_restarted }}"
  changed_when: true
