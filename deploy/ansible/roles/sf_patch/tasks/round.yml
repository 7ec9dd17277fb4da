---
- name: Ask fleet for the next hosts  # noqa: run-once[task] - the plays use the linear strategy
  run_once: true
  vars:
    sf_patch_maintenance: "{{ sf_patch_shown.stdout | from_json }}"
  block:
    - name: Note the time
      ansible.builtin.set_fact:
        sf_patch_wait_began: "{{ now().timestamp() }}"

    - name: Wait for the wave; `fleet maintenance show` has its progress
      ansible.builtin.command:
        argv: "{{ ['bash', '-s', sf_patch_wave_seconds | int | string] + sf_patch_show }}"
        stdin: "{{ lookup('ansible.builtin.file', 'retry.sh') }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_patch_shown
      changed_when: false
      until: >-
        sf_patch_shown.rc != 0 or sf_patch_shown.stdout | from_json
        | sf_ends_wait(now().timestamp() - sf_patch_wait_began, sf_patch_wave_seconds | int)
      # For the 30 days that a maintenance may take.
      retries: 518400
      delay: 5

    - name: Choose among the ready hosts
      ansible.builtin.set_fact:
        sf_patch_step: "{{ sf_patch_maintenance | sf_next_step }}"
        sf_patch_hosts: >-
          {{ sf_patch_maintenance
          | sf_next_hosts(ansible_play_hosts | sf_hosts_by_node(hostvars), sf_patch_lone_hosts) }}

    - name: Stop at a maintenance that stalls
      ansible.builtin.fail:
        msg: >-
          the maintenance has made no progress for {{ sf_patch_wave_seconds }} s;
          remove the cause that `fleet maintenance show` names, and run patch.yml again
      when: sf_patch_step == 'wait'

    - name: Stop at nodes that this run cannot patch
      ansible.builtin.fail:
        msg: >-
          the maintenance waits for {{ sf_patch_maintenance | sf_nodes_in('ready') | join(', ') }}, which this run
          leaves out (outside --limit or the inventory, or the MariaDB primary);
          widen the run, or use `fleet maintenance skip NODE`, and run patch.yml again
      when: sf_patch_step == 'patch' and sf_patch_hosts == []

- name: End with the maintenance
  ansible.builtin.meta: end_play
  when: sf_patch_step == 'end'

- name: Check the services between two waves
  ansible.builtin.include_tasks: health_check.yml
  when: sf_patch_step == 'check' and inventory_hostname == ansible_play_hosts[0]

- name: Patch the chosen hosts
  ansible.builtin.include_tasks: host.yml
  when: inventory_hostname in sf_patch_hosts
