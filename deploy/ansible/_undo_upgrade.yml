---
# The steps of `rollback.yml` between two releases. After an interruption, each is repeated: the ledger knows whether
# its backup is loaded, and the hosts keep the earlier release's files until the last task.

- name: Stop the new release, and load the upgrade's backup
  hosts: sf_switching
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Check the ledger, and ask the operator
      ansible.builtin.import_role:
        name: sf
        tasks_from: undo_check

    - name: Switch to the earlier release
      ansible.builtin.import_role:
        name: sf
        tasks_from: undo_upgrade
      when: not ansible_check_mode

- name: Start the earlier release
  ansible.builtin.import_playbook: _start.yml

- name: Finish the rollback
  hosts: sf_switching
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Rebuild the ledger, and start the backups
      ansible.builtin.import_role:
        name: sf
        tasks_from: undo_finish
      when: not ansible_check_mode
