---
# Upgrades the packages of all hosts, and reboots those that need it. See docs/operator/patching.md.
#   ansible-playbook -i INVENTORY patch.yml

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml
  vars:
    sf_needs_installation: true
    sf_needs_wheel: false

- name: Choose the hosts
  hosts: control:hypervisors:network_nodes:database_nodes:mariadb:redis
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Choose the hosts
      ansible.builtin.import_role:
        name: sf_patch
        tasks_from: choose

# These come first, so that a run that fails on one of them has not moved any guest.
- name: Patch the hosts without guests
  hosts: sf_with_work:!hypervisors
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Stop after an unfinished batch
      ansible.builtin.import_role:
        name: sf
        tasks_from: batch

    - name: Patch the host
      ansible.builtin.include_role:
        name: sf_patch
        tasks_from: host
      when: not ansible_check_mode

# A maintenance that is continued can also wait for a host that has no work left.
- name: Patch the hypervisors
  hosts: sf_to_patch:&hypervisors
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Follow the maintenance
      ansible.builtin.import_role:
        name: sf_patch
        tasks_from: maintenance

- name: Finish
  hosts: control:hypervisors:network_nodes:database_nodes:mariadb:redis
  gather_facts: false
  roles: [sf_defaults]
  tasks:
    - name: Finish
      ansible.builtin.import_role:
        name: sf_patch
        tasks_from: finish
