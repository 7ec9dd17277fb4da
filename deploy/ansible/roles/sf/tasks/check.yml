---
# Connects to no host, and reports the faults of all hosts together.

- name: Note what holds for the whole run  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.set_fact:
    sf_addresses: "{{ hostvars | sf_addresses }}"
    # It runs the `fleet` commands. With --limit, a host inside the limit comes first.
    # Ansible rejects an empty delegate_to even in a task that it skips.
    sf_control_host: "{{ (sf_all_control | select('in', ansible_play_hosts) + sf_all_control + ['none']) | first }}"
    sf_run_time: "{{ now().timestamp() | int }}"
    sf_any_rbd: "{{ hostvars | sf_any_rbd_pool(groups.get('hypervisors', [])) }}"
  vars:
    sf_all_control: "{{ groups.get('control', []) }}"
  run_once: true

- name: Check the values that the inventory gives
  ansible.builtin.assert:
    that: sf_faults == []
    quiet: true
    fail_msg: "{{ sf_faults | join('\n') }}"
  vars:
    sf_faults: "{{ sf_of_host + (sf_of_run if inventory_hostname == ansible_play_hosts[0] else []) }}"
    sf_of_host: >-
      {{ query('ansible.builtin.varnames', '^sf_') | sf_host_faults
      + (hostvars[inventory_hostname] | sf_api_address_faults(hostvars[groups.control[0]], sf_addresses, sf_api_host)
      if 'control' in group_names else [])
      + (sf_ceph_inputs | sf_ceph_faults if sf_has_ceph else []) }}
    sf_of_run: >-
      {{ query('ansible.builtin.inventory_hostnames', 'hypervisors:network_nodes:database_nodes') | sf_run_faults(
      canaries=query('ansible.builtin.inventory_hostnames', sf_canary or '!all'),
      drained=query('ansible.builtin.inventory_hostnames', sf_drain | default('!all', true))) }}
