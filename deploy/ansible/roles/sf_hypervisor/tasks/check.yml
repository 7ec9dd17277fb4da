---
- name: Check the values for libvirt
  ansible.builtin.assert:
    that:
      - sf_bridges is mapping
      - sf_bridges | reject('match', sf_hypervisor_interface) | list == []
      - sf_bridges.values() | select | reject('match', sf_hypervisor_interface) | list == []
      - sf_bridges.values() | select | list == sf_bridges.values() | select | unique | list
      - sf_qemu_conf is mapping
      - sf_qemu_conf | reject('match', '[a-z0-9_]+$') | list == []
      - sf_guest_shutdown_seconds | int > 0
      - sf_migration_wait_seconds | int > 0
      - sf_ksm | string | lower in ['true', 'false', 'yes', 'no', 'on', 'off', '1', '0']
    fail_msg: >-
      {{ inventory_hostname }}: sf_bridges must map each bridge to an interface of its own, sf_qemu_conf must map keys
      to values, sf_guest_shutdown_seconds and sf_migration_wait_seconds must be positive,
      and sf_ksm must be true or false
    quiet: true
  vars:
    sf_hypervisor_interface: '[A-Za-z0-9][A-Za-z0-9_.-]{0,14}\Z'

- name: Check the values for VLANs
  ansible.builtin.assert:
    that: sf_hypervisor_faults == []
    fail_msg: "{{ inventory_hostname }}: sf_vlans: {{ sf_hypervisor_faults | join('. ') }}"
    quiet: true
  vars:
    sf_hypervisor_faults: "{{ sf_vlans | sf_vlan_faults(sf_bridges, sf_node_networks) }}"
