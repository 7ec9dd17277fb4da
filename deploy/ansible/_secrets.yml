---
- name: Read the secrets
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Read or generate them
      ansible.builtin.import_role:
        name: sf
        tasks_from: generate
      when: sf_rotating is defined

- name: Update the control hosts
  hosts: control
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks: &update
    - name: Stop after an unfinished batch
      ansible.builtin.import_role:
        name: sf
        tasks_from: batch

    - name: Write the passwords
      ansible.builtin.import_role:
        name: sf
        tasks_from: secrets
      when: sf_rotating is defined

    - name: Write the node's token
      ansible.builtin.import_role:
        name: sf
        tasks_from: token
      when: sf_rotating is defined

    - name: Restart the daemons
      ansible.builtin.import_role:
        name: sf
        tasks_from: restart

    - name: Check the host's health
      ansible.builtin.import_role:
        name: sf
        tasks_from: health

- name: Update the nodes
  hosts: hypervisors:network_nodes:database_nodes:!control
  gather_facts: false
  serial: "{{ sf_nodes_serial | default(hostvars.localhost.sf_nodes_serial) | default('100%') }}"
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks: *update
