---
- name: Change the settings that had to wait for the nodes
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['set-config'] + item }}"
    chdir: /
  loop: "{{ sf_refused_settings | map(attribute='item') }}"
  changed_when: true
