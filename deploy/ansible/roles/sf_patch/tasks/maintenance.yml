---
- name: Start or continue the maintenance  # noqa: run-once[task] - the plays use the linear strategy
  run_once: true
  delegate_to: "{{ sf_control_host }}"
  vars:
    sf_patch_all_nodes: "{{ (sf_patch_nodes.stdout | from_json)['items'] | sf_labelled(sf_patch_labels) }}"
    sf_patch_hosts_with_work: "{{ ansible_play_hosts | intersect(groups.get('sf_with_work', [])) }}"
    sf_patch_other_nodes: >-
      {{ sf_patch_all_nodes | reject('in', sf_patch_hosts_with_work | sf_hosts_by_node(hostvars)) }}
  block:
    - name: Look for an unfinished maintenance
      ansible.builtin.command:
        argv: "{{ sf_patch_show }}"
      register: sf_patch_earlier
      changed_when: false
      check_mode: false
      # There may never have been one. After any other error, the start fails too.
      failed_when: false

    - name: Refuse a health check that would never run
      ansible.builtin.fail:
        msg: >-
          the unfinished maintenance does not pause between its waves;
          finish it without sf_patch_health_check, which `fleet maintenance cancel` shortens
      when:
        - sf_patch_continues and sf_patch_health_check != ''
        - not (sf_patch_earlier.stdout | from_json).get('pause_after_wave')

    - name: List the nodes
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'node', 'list'] }}"
      register: sf_patch_nodes
      changed_when: false
      check_mode: false

    - name: Refuse labels that match no node
      ansible.builtin.fail:
        msg: no registered node has the labels of sf_patch_labels; see `fleet node list`
      when: not sf_patch_continues and sf_patch_all_nodes == []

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
          + (['--settle', sf_patch_settle_seconds | string] if sf_patch_settle_seconds != '' else [])
          + (['--ignore-reserve'] if sf_patch_ignore_reserve | bool else [])
          + (['--ignore-down-siblings'] if sf_patch_ignore_down_siblings | bool else [])
          + (['--pause-after-wave'] if sf_patch_health_check != '' else [])
          + (['--dry-run'] if ansible_check_mode else []) }}
      register: sf_patch_started
      changed_when: not ansible_check_mode
      check_mode: false
      when: not sf_patch_continues and sf_patch_other_nodes | length < sf_patch_all_nodes | length

    - name: Show the plan
      ansible.builtin.debug:
        msg: >-
          {{ 'continuing the unfinished maintenance, with the options of its start' if sf_patch_continues
          else 'no selected hypervisor has anything to install, run or reboot for' if sf_patch_started is skipped
          else (sf_patch_started.stdout_lines + sf_patch_started.stderr_lines)
          | map('replace', '--stop-unmovable', '-e sf_patch_stop_unmovable=true')
          | map('replace', '--ignore-pins', '-e sf_ignore_pins=true') | list }}

- name: Patch the nodes as they become ready
  ansible.builtin.include_tasks: rounds.yml
  loop: "{{ sf_patch_loop }}"
  loop_control:
    loop_var: sf_patch_outer_round
  when: not ansible_check_mode and (sf_patch_continues or sf_patch_started is not skipped)
