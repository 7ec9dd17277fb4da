---
# Changes nothing but the folder of the backups.

- name: Check the request  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.assert:
    that:
      - sf_has_galera
      - ansible_limit is not defined and not ansible_check_mode
    fail_msg: "this playbook needs sf_mariadb_mode: galera in the inventory, and accepts neither --limit nor --check"
    quiet: true
  run_once: true

- name: Ask the servers whether they are primary or replica
  ansible.builtin.command:
    argv: [bash, -c, "{{ lookup('ansible.builtin.file', 'state.sh') }}"]
  register: sf_mariadb_probe
  changed_when: false
  when: "'mariadb' in group_names and sf_mariadb_host.mode == 'replication'"

- name: Note their answers
  ansible.builtin.set_fact:
    sf_mariadb_host: "{{ sf_mariadb_state | combine(sf_mariadb_host) }}"
  when: sf_mariadb_probe is not skipped

- name: Plan the conversion  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.set_fact:
    sf_conversion: "{{ sf_mariadb_hosts | sf_conversion_plan(sf_addresses) }}"
  run_once: true

- name: Require that the conversion loses no data  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.assert:
    that: sf_conversion.faults == []
    fail_msg: "{{ sf_conversion.faults | join('\n') }}\nSee docs/operator/convert-to-galera.md."
    quiet: true
  run_once: true

- name: Check the running release
  when: not sf_conversion.has_begun and 'control' in group_names and '/etc/sf/config' in sf_found.stdout_lines
  block:
    - name: Read the host's history
      ansible.builtin.import_role:
        name: sf
        tasks_from: history

    - name: Require a finished roll-out of this release
      ansible.builtin.assert:
        that:
          - (sf_history.stdout | from_json).finished
          - (sf_history.stdout | from_json).release == sf_fleet_wheel | sf_wheel_release
        fail_msg: >-
          {{ inventory_hostname }} has an unfinished roll-out, or another release than sf_fleet_wheel;
          first run rollout.yml with the earlier inventory
        quiet: true

- name: Choose a host for the backup  # noqa: run-once[task] - the plays use the linear strategy
  when: not sf_conversion.has_begun
  run_once: true
  block:
    - name: Find the control hosts that run fleet already
      ansible.builtin.set_fact:
        sf_conversion_control_hosts: >-
          {{ groups.get('control', []) | map('extract', hostvars)
          | selectattr('sf_found.stdout_lines', 'contains', 'generated-passwords')
          | map(attribute='inventory_hostname') | list }}

    - name: Require one
      ansible.builtin.assert:
        that: sf_conversion_control_hosts != []
        fail_msg: no host of the group control uses this database yet, so none can take the backup
        quiet: true

# In a folder of its own, from which the daily backup removes nothing.
- name: Take the backup
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'ctl', 'backup', sf_backup_path ~ '/before-galera'] }}"
  register: sf_conversion_backup
  changed_when: true
  when: not sf_conversion.has_begun and inventory_hostname == sf_conversion_control_hosts[0]

- name: Name the backup
  ansible.builtin.debug:
    msg: "the backup is {{ (sf_conversion_backup.stdout | from_json).archive }} on {{ inventory_hostname }}"
  when: sf_conversion_backup is not skipped
