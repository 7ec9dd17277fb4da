---
- name: Read the nodes' rules
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', 'redis-acl'] }}"
  delegate_to: "{{ sf_control_host }}"
  register: sf_acl
  changed_when: false

- name: Write the accounts
  ansible.builtin.import_tasks: accounts.yml
  vars:
    sf_redis_node_rules: "{{ sf_acl.stdout | from_json }}"
  when: not ansible_check_mode
