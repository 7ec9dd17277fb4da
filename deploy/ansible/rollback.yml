---
# Undoes the last roll-out, finished or not: the code, the configuration and the units. The secrets stay.
# If that roll-out was an upgrade, all hosts switch at once, and the ledger returns to the upgrade's backup.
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
  tasks:
    - name: Read the hosts' histories
      ansible.builtin.import_role:
        name: sf
        tasks_from: history

    - name: Plan the rollback  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.set_fact:
        sf_plan: >-
          {{ hostvars | sf_histories_of_run(ansible_play_hosts)
          | sf_rollback_plan(groups.control, undo_upgrade=sf_undo_upgrade | bool) }}
      run_once: true

    - name: Require a way back  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.assert:
        that: sf_plan.faults == []
        fail_msg: "{{ sf_plan.faults | join('\n') }}"
        quiet: true
      run_once: true

    - name: Select the hosts that the last roll-out changed
      ansible.builtin.set_fact:
        sf_undo: "{{ inventory_hostname in sf_plan.hosts }}"
      changed_when: sf_undo and ansible_check_mode

    - name: Select the hosts that switch at once
      ansible.builtin.group_by:
        key: sf_switching
      when: sf_plan.release is not none
      changed_when: false

- name: Undo an upgrade
  ansible.builtin.import_playbook: _undo_upgrade.yml

# The reverse of a roll-out.
- name: Roll back the nodes
  hosts: hypervisors:network_nodes:database_nodes:!control:!sf_switching
  gather_facts: false
  serial: "{{ sf_nodes_serial | default(hostvars.localhost.sf_nodes_serial) | default('25%') }}"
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
  hosts: control:!sf_switching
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
