---
- name: Start the daemons, also at each boot
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['start', sf_health_seconds | int | string] + sf_daemons }}"
  register: sf_restarted
  changed_when: sf_restarted.stdout != ''
  when: sf_daemons != [] and not ansible_check_mode
