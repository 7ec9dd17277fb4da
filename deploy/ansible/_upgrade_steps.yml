---
# Repeats the steps as the last output of the run, because hundreds of tasks have followed the migration.

- name: End the upgrade
  hosts: control:&sf_switching
  gather_facts: false
  tasks:
    - name: What you must do
      ansible.builtin.debug:
        msg: "{{ sf_upgrade_steps }}"
      when: sf_upgrade_steps | default([]) != []
