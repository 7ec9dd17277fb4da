---
- name: Start the daemons, also at each boot
  ansible.builtin.command: /opt/sf/sf-deploy start {{ sf_health_seconds | int }} {{ sf_daemons | join(' ') }}
  register: sf_restarted
  changed_when: sf_restarted.stdout != ''
  when: sf_daemons != [] and not ansible_check_mode
