---
# Starts the daemons after an upgrade or its rollback has stopped them. The reconcilers come last, so that they find
# no silent node, however long the other steps take.

- name: Start the APIs
  hosts: sf_switching
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Start sf-api
      ansible.builtin.import_role:
        name: sf
        tasks_from: start
      vars:
        sf_units: "{{ sf_control_daemons | select('eq', 'sf-api') }}"

- name: Register the nodes that are new
  hosts: hypervisors:network_nodes:database_nodes:&sf_switching
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Register this node
      ansible.builtin.import_role:
        name: sf
        tasks_from: register
      when: not ansible_check_mode

# Each release has rules of its own.
- name: Give each node its Redis account
  hosts: "{{ 'redis' if 'sf_switching' in groups else '!all' }}"
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults, sf_accounts]
  tasks:
    - name: Write the accounts
      ansible.builtin.import_role:
        name: sf_redis
        tasks_from: node_accounts
      when: not ansible_check_mode

- name: Start the nodes, and then the reconcilers
  hosts: sf_switching
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks:
    - name: Write the node's token
      ansible.builtin.import_role:
        name: sf
        tasks_from: token

    - name: Start sf-resources and sf-worker
      ansible.builtin.import_role:
        name: sf
        tasks_from: start
      vars:
        sf_units: "{{ sf_node_daemons }}"

    - name: Start sf-reconciler
      ansible.builtin.import_role:
        name: sf
        tasks_from: start
      vars:
        sf_units: "{{ sf_control_daemons | select('eq', 'sf-reconciler') }}"
