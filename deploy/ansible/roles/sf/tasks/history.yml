---
- name: Read the host's history
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['history'] }}"
  register: sf_history
  changed_when: false
  check_mode: false
