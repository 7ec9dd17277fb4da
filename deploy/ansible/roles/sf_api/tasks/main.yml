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

# A failure here would keep the playbook from the nodes that bring the pool or the machine type.
- name: Name the settings that must wait for the nodes
  ansible.builtin.debug:
    msg: >-
      WARNING: {{ item.item[0] }} is not set. Correct its value, or run the playbook again when a node offers it.
      {{ item.stderr or item.stdout }}
  loop: "{{ sf_refused_settings }}"
  loop_control:
    label: "{{ item.item[0] }}"
