---
- name: Change the settings that had to wait for the nodes
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['set-config'] + item }}"
    chdir: /
  loop: "{{ sf_set.results | default([]) | selectattr('rc', 'defined') | selectattr('rc') | map(attribute='item') }}"
  changed_when: true
