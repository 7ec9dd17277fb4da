---
# Two tasks, because after a stop of the whole cluster no member is ready before all have started.
- name: Start the member
  ansible.builtin.command: "{{ sf_galera_tool }} join"
  register: sf_galera_started
  changed_when: sf_galera_started.stdout != ''

- name: Wait until the member is synced
  ansible.builtin.command: "{{ sf_galera_tool }} wait {{ sf_galera_join_seconds }}"
  changed_when: false
