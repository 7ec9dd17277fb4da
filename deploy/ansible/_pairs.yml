---
- name: Check migration between the hypervisors
  hosts: hypervisors
  gather_facts: false
  roles: [sf_defaults]
  tasks:
    - name: Check every pair
      ansible.builtin.import_role:
        name: sf_hypervisor
        tasks_from: pairs
      when: sf_has_libvirt
