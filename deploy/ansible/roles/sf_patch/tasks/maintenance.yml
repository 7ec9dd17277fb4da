---
- name: Start or continue the maintenance  # noqa: run-once[task] - the plays use the linear strategy
  run_once: true
  delegate_to: "{{ sf_control_host }}"
  block:
    - name: Look for an unfinished maintenance
      ansible.builtin.command:
        argv: "{{ sf_patch_show }}"
      register: sf_patch_earlier
      changed_when: false
      check_mode: false
      # There may never have been one. After any other error, the start fails too.
      failed_when: false

    - name: List the nodes
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'node', 'list'] }}"
      register: sf_patch_nodes
      changed_when: false
      check_mode: false

    - name: Start a maintenance of the hosts of this run
      ansible.builtin.command:
        argv: >-
          {{ sf_fleet + ['maintenance', 'start', '--nodes-at-once', sf_patch_nodes_at_once | string]
          + ['--label'] | product(sf_patch_labels.items() | map('join', '=')) | flatten
          + ['--exclude'] | product(sf_patch_other_nodes) | flatten
          + (['--ignore-pins'] if sf_ignore_pins | bool else [])
          + (['--stop-unmovable'] if sf_patch_stop_unmovable | bool else [])
          + (['--shutdown-timeout', sf_patch_shutdown_seconds | string]
          if sf_patch_stop_unmovable | bool and sf_patch_shutdown_seconds | string != '0' else [])
          + (['--dry-run'] if ansible_check_mode else []) }}
      vars:
        sf_patch_other_nodes: >-
          {{ (sf_patch_nodes.stdout | from_json)['items'] | map(attribute='name')
          | reject('in', ansible_play_hosts | sf_hosts_by_node(hostvars)) }}
      register: sf_patch_started
      changed_when: true
      check_mode: false
      when: sf_patch_earlier.rc != 0 or sf_patch_earlier.stdout | from_json | sf_next_step == 'end'

    - name: Show the plan
      ansible.builtin.debug:
        msg: >-
          {{ 'continuing the unfinished maintenance, with the options of its start' if sf_patch_started is skipped
          else sf_patch_started.stdout_lines + sf_patch_started.stderr_lines }}

- name: Patch the nodes as they become ready
  ansible.builtin.include_tasks: rounds.yml
  loop: "{{ sf_patch_loop }}"
  loop_control:
    loop_var: sf_patch_outer_round
  when: not ansible_check_mode
