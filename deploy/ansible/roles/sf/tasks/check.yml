---
# Connects to no host, and reports the faults of all hosts together.

- name: Note what holds for the whole run  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.set_fact:
    sf_addresses: "{{ hostvars | sf_addresses }}"
    # It runs the `fleet` commands. With --limit, a host inside the limit comes first.
    # Ansible rejects an empty delegate_to even in a task that it skips.
    sf_control_host: "{{ (sf_all_control | select('in', ansible_play_hosts) + sf_all_control + ['none']) | first }}"
    sf_run_time: "{{ now().timestamp() | int }}"
  vars:
    sf_all_control: "{{ groups.get('control', []) }}"
  run_once: true

- name: Check the values that the inventory gives
  ansible.builtin.assert:
    that: sf_faults == ''
    quiet: true
    fail_msg: "{{ sf_faults }}"
  vars:
    sf_faults: "{{ lookup('ansible.builtin.template', 'faults.j2') | default('', true) | trim }}"
