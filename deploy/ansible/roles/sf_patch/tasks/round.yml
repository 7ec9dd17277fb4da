---
- name: Ask fleet for the next hosts  # noqa: run-once[task] - the plays use the linear strategy
  run_once: true
  vars:
    sf_patch_maintenance: "{{ sf_patch_shown.stdout | from_json }}"
  block:
    - name: Wait for the wave; `fleet maintenance show` has its progress
      ansible.builtin.command:
        argv: "{{ sf_patch_show }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_patch_shown
      changed_when: false
      until: sf_patch_shown.rc == 0 and sf_patch_shown.stdout | from_json | sf_next_step != 'wait'
      vars:
        # A guest's own timeout is at most an hour.
        sf_patch_stop_seconds: >-
          {{ (sf_patch_shutdown_seconds | int or 3600) if sf_patch_stop_unmovable | bool else 0 }}
      retries: "{{ (sf_patch_wave_seconds | int + sf_patch_stop_seconds | int) // 5 }}"
      delay: 5

    - name: Choose among the ready hosts
      ansible.builtin.set_fact:
        sf_patch_has_ended: "{{ sf_patch_maintenance | sf_next_step == 'end' }}"
        sf_patch_hosts: >-
          {{ sf_patch_maintenance
          | sf_next_hosts(ansible_play_hosts | sf_hosts_by_node(hostvars), sf_patch_server_hosts) }}

    - name: Stop at nodes that this run cannot patch
      ansible.builtin.fail:
        msg: >-
          the maintenance waits for {{ sf_patch_maintenance | sf_nodes_in('ready') | join(', ') }}, which this run
          leaves out (outside --limit or the inventory, or the MariaDB primary);
          widen the run, or use `fleet maintenance skip NODE`, and run patch.yml again
      when: not sf_patch_has_ended and sf_patch_hosts == []

- name: End with the maintenance
  ansible.builtin.meta: end_play
  when: sf_patch_has_ended

- name: Patch the chosen hosts
  ansible.builtin.include_tasks: host.yml
  when: inventory_hostname in sf_patch_hosts
