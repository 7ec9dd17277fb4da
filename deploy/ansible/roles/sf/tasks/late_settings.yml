---
- name: Change the settings that had to wait for the nodes
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['set-config'] + item }}"
    chdir: /
  loop: "{{ sf_refused_settings | map(attribute='item') }}"
  changed_when: true
  # Without node tokens, no health check has waited for the nodes' new samples.
  register: sf_set_late
  until: sf_set_late is not failed
  retries: 10
  delay: 3
