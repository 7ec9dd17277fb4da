---
# Continues without Galera members that will not return, or that have lost their data. See docs/operator/galera.md.
# After an interruption, run it again.
#   ansible-playbook -i INVENTORY recover-galera.yml -e sf_galera_lost=HOST

- name: Leave out the lost hosts
  hosts: mariadb:control
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Check their names
      ansible.builtin.import_role:
        name: sf_mariadb
        tasks_from: recover_select

- name: Start the cluster from the members that are left
  hosts: mariadb:&sf_survivors
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Ask the operator, and start from the newest data
      ansible.builtin.import_role:
        name: sf_mariadb
        tasks_from: recover

- name: Compare the ledger with the guests
  hosts: control:&sf_survivors
  gather_facts: false
  roles: [sf_defaults]
  tasks:
    - name: Audit the domains
      ansible.builtin.import_role:
        name: sf_mariadb
        tasks_from: recover_audit
      when: inventory_hostname == ansible_play_hosts_all[0]
