---
# A member that was expelled still says Synced for some seconds, so the others must count it too.
- name: Wait until all members are synced and see each other
  ansible.builtin.command: "{{ sf_galera_tool }} wait {{ sf_galera_join_seconds }} {{ groups.mariadb | length }}"
  delegate_to: "{{ sf_galera_member }}"
  loop: "{{ groups.mariadb }}"
  loop_control:
    loop_var: sf_galera_member
  register: sf_galera_waited
  # One time-out is enough.
  when: sf_galera_member == groups.mariadb[0] or sf_galera_waited is not failed
  changed_when: false
