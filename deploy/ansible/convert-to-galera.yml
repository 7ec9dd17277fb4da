---
# Turns one MariaDB server, or a primary with replicas, into a Galera cluster. See docs/operator/convert-to-galera.md.
#   ansible-playbook -i INVENTORY convert-to-galera.yml -e sf_fleet_wheel=dist/sf_fleet-….whl
#
# After an interruption, run it again. The servers show how far it came:
#
#   they show                                            the run continues with
#   no host has Galera's settings                        the backup
#   the primary has them, but has been in no cluster     its restart as the first member
#   a host has been in the cluster                       the other members; it never forms a second cluster

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml
  vars:
    sf_converting: true

- name: Find the primary, and back it up
  hosts: control:hypervisors:network_nodes:database_nodes:mariadb:redis
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Check the servers and the release, and take a backup
      ansible.builtin.import_role:
        name: sf_mariadb
        tasks_from: convert_prepare

- name: Form the cluster
  hosts: mariadb
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults, sf_accounts, sf_tls]
  tasks:
    - name: Make the primary the first member
      ansible.builtin.import_role:
        name: sf_mariadb
        tasks_from: convert

- name: Add the other members
  ansible.builtin.import_playbook: _servers.yml
  vars:
    sf_converting: true

- name: Give the daemons the addresses of all members
  ansible.builtin.import_playbook: _release.yml

- name: Check migration between the hypervisors
  ansible.builtin.import_playbook: _pairs.yml
