---
# Reboots hypervisors one by one without stopping a guest. sf_drain is a host, a group or any other host pattern:
#   ansible-playbook -i INVENTORY drain.yml -e sf_drain=node-1

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml
  vars:
    sf_needs_installation: true
    sf_needs_wheel: false
    sf_needs_drain: true

- name: Drain and reboot
  hosts: >-
    {{ query('ansible.builtin.inventory_hostnames', sf_drain | default(hostvars.localhost.sf_drain) | default('!all'))
    or '!all' }}
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  vars:
    sf_marker: /opt/sf/uncordon-after-drain
    sf_scheduling: "{{ (sf_before.stdout | from_json).scheduling }}"
  tasks:
    - name: Stop after an unfinished batch
      ansible.builtin.import_role:
        name: sf
        tasks_from: batch

    - name: Require a key for Ceph's servers before any guest moves
      ansible.builtin.include_role:
        name: sf_patch
        tasks_from: ceph_require_key

    - name: Read the node's scheduling
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'node', 'show', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_before
      changed_when: false
      check_mode: false

    # After an interruption, the next run finds the node cordoned.
    - name: Note that the node accepted instances
      ansible.builtin.copy:
        content: ""
        dest: "{{ sf_marker }}"
        mode: "0644"
      when: sf_scheduling == 'enabled'

    - name: Cancel an earlier drain
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['node', 'cordon', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      when: sf_scheduling == 'draining'
      changed_when: true

    - name: Drain the node
      ansible.builtin.command:
        argv: >-
          {{ sf_fleet + ['node', 'drain', sf_node_name, sf_mode]
          + (['--deadline', sf_drain_deadline | string] if sf_drain_deadline is defined else [])
          + (['--ignore-pins'] if sf_ignore_pins | bool else []) }}
      vars:
        sf_mode: "{{ '--dry-run' if ansible_check_mode else '--wait' }}"
      delegate_to: "{{ sf_control_host }}"
      when: not (ansible_check_mode and sf_scheduling == 'draining')
      changed_when: true
      check_mode: false

    # A drain moves only the guests that the ledger knows.
    - name: Require that no other guest runs on the node
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'ctl', 'audit-domains', '--node', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_audit
      changed_when: false
      check_mode: false
      failed_when: >-
        sf_audit.stdout == '' or (sf_audit.stdout | from_json).get('unanswered') != {}
        or (sf_audit.stdout | from_json)['items'] | rejectattr('domain_state', 'eq', 'shut_off') | length > 0

    - name: Require that the other Galera members can stand in
      ansible.builtin.include_role:
        name: sf_patch
        tasks_from: stand_in
      when: sf_has_galera and not ansible_check_mode

    - name: Reboot
      ansible.builtin.include_role:
        name: sf_patch
        tasks_from: drained

    - name: Wait for the host's servers
      ansible.builtin.include_role:
        name: sf_patch
        tasks_from: returned
      when: sf_has_galera and not ansible_check_mode

    - name: Wait until the node works
      ansible.builtin.import_role:
        name: sf
        tasks_from: health

    - name: Read the earlier scheduling
      ansible.builtin.stat:
        path: "{{ sf_marker }}"
      register: sf_was_enabled

    - name: Accept instances again
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['node', 'uncordon', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      when: sf_was_enabled.stat.exists
      changed_when: true

    - name: Remove the note
      ansible.builtin.file:
        path: "{{ sf_marker }}"
        state: absent
