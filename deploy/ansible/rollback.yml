---
# Undoes the last roll-out, finished or not: the code, the configuration and the units. The schema and secrets stay.
#   ansible-playbook -i INVENTORY rollback.yml

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml
  vars:
    sf_needs_installation: true
    sf_needs_wheel: false

- name: Find the roll-out to undo
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  vars:
    sf_histories: "{{ ansible_play_hosts | map('extract', hostvars, ['sf_history', 'stdout']) | map('from_json') }}"
    sf_plan: "{{ dict(ansible_play_hosts | zip(sf_histories)) | sf_rollback_plan(groups.control) }}"
  tasks:
    - name: Read the host's history
      ansible.builtin.command: /opt/sf/sf-deploy history
      register: sf_history
      changed_when: false
      check_mode: false

    - name: Require an earlier release
      ansible.builtin.assert:
        that: sf_histories | map(attribute='rollout') is any
        fail_msg: no host has an earlier release or configuration
        quiet: true

    - name: Require that no host stays newer than the API
      ansible.builtin.assert:
        that: inventory_hostname not in sf_plan.too_new
        fail_msg: >-
          {{ inventory_hostname }} was added or changed after the roll-out, so it would keep the release that the API
          leaves. Roll out the earlier wheel instead, or stop fleet there and add --limit '!{{ inventory_hostname }}'
        quiet: true

    - name: Select the hosts that the last roll-out changed
      ansible.builtin.set_fact:
        sf_undo: "{{ inventory_hostname in sf_plan.undo }}"
      changed_when: sf_undo and ansible_check_mode

    # This needs no database, so sf_check_rollback does not turn it off.
    - name: Check that the earlier release can run on Galera
      when: sf_undo and sf_has_galera and sf_uses_database
      block:
        - name: Find its ledger format
          ansible.builtin.find:
            paths: /opt/sf/venvs/{{ (sf_history.stdout | from_json).earlier }}/lib
            patterns: r[0-9][0-9][0-9][0-9]_*.py
            recurse: true
          register: sf_earlier_revisions

        - name: Check that format
          ansible.builtin.import_role:
            name: sf
            tasks_from: check_writer
          vars:
            sf_next_format: "{{ sf_earlier_revisions.files | sf_ledger_format }}"

    - name: Check what the fleet uses
      when:
        - inventory_hostname == (groups.control + sf_plan.undo) | select('in', sf_plan.undo) | first | default('')
        - sf_check_rollback | default(true) | bool
      block:
        # A release is known by its newest schema revision.
        - name: Find the ledger formats of both releases
          ansible.builtin.find:
            paths: /opt/sf/venvs/{{ (sf_history.stdout | from_json)[item] }}/lib
            patterns: r[0-9][0-9][0-9][0-9]_*.py
            recurse: true
          loop: [release, earlier]
          register: sf_revisions

        - name: Check that the earlier release has all of it
          ansible.builtin.include_role:
            name: sf
            tasks_from: check_rollback
          vars:
            sf_formats: "{{ sf_revisions.results | map(attribute='files') | map('sf_ledger_format') }}"

# The reverse of a roll-out, so that no node is newer than the API.
- name: Roll back the nodes
  hosts: hypervisors:network_nodes:database_nodes:!control
  gather_facts: false
  serial: "{{ sf_nodes_serial | default(hostvars.localhost.sf_nodes_serial) | default('25%') }}"
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks: &restore
    - name: Stop after an unfinished batch
      ansible.builtin.import_role:
        name: sf
        tasks_from: batch

    - name: Restore the earlier files
      ansible.builtin.command: /opt/sf/sf-deploy restore
      when: sf_undo
      changed_when: true

    - name: Restart the daemons
      ansible.builtin.import_role:
        name: sf
        tasks_from: restart

- name: Roll back the control hosts
  hosts: control
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  max_fail_percentage: 0
  tasks: *restore

- name: Check the fleet
  hosts: control:hypervisors:network_nodes:database_nodes
  gather_facts: false
  tasks:
    - name: Check the host's health
      ansible.builtin.import_role:
        name: sf
        tasks_from: health
