---
- name: Check everything before any host is changed
  hosts: control:hypervisors:network_nodes:database_nodes:mariadb:redis
  gather_facts: false
  any_errors_fatal: true
  # Without this, Ansible continues with the next play after an unreachable host.
  max_fail_percentage: 0
  tasks:
    - name: Check fleet's values
      ansible.builtin.import_role:
        name: sf
        tasks_from: check

    - name: Check the values for certificates
      ansible.builtin.import_role:
        name: sf_tls
        tasks_from: check
      when: sf_has_tls

    - name: Check the values for MariaDB and Redis
      ansible.builtin.import_role:
        name: sf_accounts
        tasks_from: check

    - name: Check the values for libvirt
      ansible.builtin.import_role:
        name: sf_hypervisor
        tasks_from: check
      when: sf_has_libvirt

    - name: Check the values for the off-site copy
      ansible.builtin.import_role:
        name: sf_offsite
        tasks_from: check
      when: "'control' in group_names and sf_offsite_repository != '' and sf_needs_wheel | default(true)"

    - name: Check the host
      ansible.builtin.import_role:
        name: sf
        tasks_from: preflight

    - name: Check the database servers
      ansible.builtin.import_role:
        name: sf_mariadb
        tasks_from: preflight
      when: "'mariadb' in group_names"

    - name: Check the hypervisor
      ansible.builtin.import_role:
        name: sf_hypervisor
        tasks_from: preflight
      when: sf_has_libvirt
