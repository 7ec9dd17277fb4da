---
- name: Start sf-reconciler
  ansible.builtin.import_role:
    name: sf
    tasks_from: units
  vars:
    sf_units: [sf-reconciler]
