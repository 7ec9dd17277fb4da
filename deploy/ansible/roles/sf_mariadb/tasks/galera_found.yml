---
- name: Start a new cluster from this host's data
  ansible.builtin.shell: "{{ sf_galera_tool }} found && {{ sf_galera_tool }} wait {{ sf_galera_join_seconds }}"
  changed_when: true
