---
# sf_name_pairs has the names that would newly share a bridge on this host.

# A new fleet has no API yet. If that of a running fleet is down, it reports the name once it is back.
- name: Ask for the cluster networks
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'network', 'list'] }}"
  delegate_to: "{{ sf_control_host }}"
  register: sf_cluster_networks
  changed_when: false
  failed_when: false
  check_mode: false

- name: Require that no restricted bridge gets a second name
  ansible.builtin.assert:
    that: sf_faults == []
    fail_msg: "{{ inventory_hostname }}: sf_node_networks: {{ sf_faults | join('. ') }}; keep only one of these names"
    quiet: true
  vars:
    sf_faults: "{{ sf_name_pairs | sf_second_name_faults(sf_cluster_networks.stdout) }}"
  when: sf_cluster_networks.rc == 0
