---
# Undoes the last roll-out, finished or not: the code, the configuration and the units. The schema and secrets stay.
#   ansible-playbook -i INVENTORY rollback.yml

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml
  vars:
    sf_needs_installation: true
    sf_needs_wheel: false

- name: Find the roll-out to undo
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  vars:
    sf_histories: "{{ ansible_play_hosts | map('extract', hostvars, ['sf_history', 'stdout']) | map('from_json') }}"
    sf_last: "{{ (sf_histories | max(attribute='time')).rollout }}"
  tasks:
    - name: Read the host's history
      ansible.builtin.command: /opt/sf/sf-deploy history
      register: sf_history
      changed_when: false
      check_mode: false

    - name: Require an earlier release
      ansible.builtin.assert:
        that: sf_last != ''
        fail_msg: no host has an earlier release or configuration
        quiet: true

    - name: Select the hosts that the last roll-out changed
      ansible.builtin.set_fact:
        sf_undo: "{{ sf_own.rollout == sf_last and sf_own.restorable }}"
      vars:
        sf_own: "{{ sf_history.stdout | from_json }}"
      changed_when: sf_undo and ansible_check_mode

# The reverse of a roll-out, so that no node is newer than the API.
- name: Roll back the nodes
  hosts: hypervisors:network_nodes:database_nodes:!control
  gather_facts: false
  serial: "{{ sf_nodes_serial | default('25%') }}"
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks: &restore
    - name: Stop after an unfinished batch
      ansible.builtin.import_role:
        name: sf
        tasks_from: batch

    - name: Restore the earlier files
      ansible.builtin.command: /opt/sf/sf-deploy restore
      when: sf_undo
      changed_when: true

    - name: Restart the daemons
      ansible.builtin.import_role:
        name: sf
        tasks_from: restart

- name: Roll back the control hosts
  hosts: control
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks: *restore

- name: Check the fleet
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  tasks:
    - name: Check the host's health
      ansible.builtin.import_role:
        name: sf
        tasks_from: health
