---
- name: Start sf-resources
  ansible.builtin.import_role:
    name: sf
    tasks_from: units
  vars:
    sf_units: [sf-resources]
