---
- name: Find the interface for sf_api_address
  ansible.builtin.command:
    argv: "{{ ['python3', '-I', '-', sf_api_address, sf_address] + sf_keepalived_peers }}"
    stdin: "{{ lookup('ansible.builtin.file', 'find_network.py') }}"
  vars:
    sf_keepalived_peers: "{{ groups.control | reject('eq', inventory_hostname) | map('extract', sf_addresses) }}"
  register: sf_keepalived_found
  check_mode: false
  changed_when: false
