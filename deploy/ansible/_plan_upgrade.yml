---
- name: Find out whether the wheel is of another release
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    # Not imported: Ansible evaluates the loop of a task that it skips.
    - name: Compare the releases
      ansible.builtin.include_role:
        name: sf
        tasks_from: plan_upgrade
      when: sf_manage_services | bool
