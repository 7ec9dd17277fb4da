---
# Rolls fleet out: ansible-playbook -i INVENTORY site.yml -e sf_fleet_wheel=dist/sf_fleet-….whl
# Safe to run again at any time; a run that finds nothing to do changes nothing and restarts nothing.

- name: Check every value before any host is touched
  hosts: all
  # Nothing here connects to a host: it only validates the inventory.
  gather_facts: false
  # One bad value stops the rollout before any host is changed.
  any_errors_fatal: true
  tasks:
    - name: Check the values of this host
      ansible.builtin.import_role:
        name: sf
        tasks_from: check

- name: Roll out the control nodes
  hosts: control
  gather_subset: &facts ["!all", "!min", hardware]
  # One at a time, so that the others go on answering; the first that fails ends it.
  serial: 1
  max_fail_percentage: 0
  # A daemon whose files changed is restarted even when a later task fails.
  force_handlers: true
  roles:
    - role: sf
    - role: sf_api
    - role: sf_reconciler

- name: Roll out the nodes
  hosts: hypervisors:network_nodes:database_nodes
  gather_subset: *facts
  serial: "{{ sf_nodes_serial | default('100%') }}"
  force_handlers: true
  roles:
    - role: sf
    - role: sf_resources
    - role: sf_worker
      when: inventory_hostname in groups.get('hypervisors', [])
