---
- name: Update the database
  ansible.builtin.import_role:
    name: sf
    tasks_from: database
  when: sf_manage_services | bool

- name: Start sf-api
  ansible.builtin.import_role:
    name: sf
    tasks_from: units
  vars:
    sf_units: [sf-api]

- name: Set up backups
  ansible.builtin.import_role:
    name: sf
    tasks_from: backup
  when: sf_manage_services | bool

- name: Complete the cluster-wide settings
  ansible.builtin.import_role:
    name: sf
    tasks_from: late_settings
