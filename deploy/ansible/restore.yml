---
# Replaces the ledger with a backup while the guests run, also on new control hosts. See docs/operator/backup.md.
# After an interruption, run it again.
#   ansible-playbook -i INVENTORY restore.yml -e sf_fleet_wheel=dist/sf_fleet-….whl -e sf_restore_from=fleet-….zip

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml

- name: Check the backup, and stop the daemons
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Check the backup, and ask the operator  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.import_role:
        name: sf
        tasks_from: restore_check
      run_once: true

    - name: Stop the daemons
      ansible.builtin.import_role:
        name: sf
        tasks_from: stop

- name: Set up certificates, MariaDB, Redis and libvirt
  ansible.builtin.import_playbook: _servers.yml

- name: Load the backup
  hosts: control
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Replace the database
      ansible.builtin.import_role:
        name: sf
        tasks_from: restore_load

- name: Start the daemons, and renew the nodes' credentials
  ansible.builtin.import_playbook: _release.yml

- name: Record what has changed since the backup
  hosts: control[0]
  gather_facts: false
  tasks:
    - name: Rebuild the ledger
      ansible.builtin.import_role:
        name: sf
        tasks_from: restore_rebuild
