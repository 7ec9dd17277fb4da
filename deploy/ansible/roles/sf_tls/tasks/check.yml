---
- name: Check the values for certificates
  ansible.builtin.assert:
    that:
      - sf_tls_seconds | int > sf_tls_renew_days | float * 86400 > 0
      - sf_tls_seconds | int >= 60
      - sf_tls_stock_days | float(-1) >= 0
      - sf_tls_names is sequence and sf_tls_names is not string and sf_tls_names is not mapping
      - ([inventory_hostname, sf_address] + sf_tls_names) | reject('match', '[A-Za-z0-9_.:*-]+$') | list == []
    fail_msg: >-
      {{ inventory_hostname }}: sf_tls_days must exceed sf_tls_renew_days, sf_tls_stock_days must be 0 or more, and
      sf_address and the list sf_tls_names must hold host names or IP addresses
    quiet: true

- name: Check that the certificate authorities are complete
  ansible.builtin.fail:
    msg: "{{ sf_tls_files | reject('file') | first }} is missing: restore it from your backup"
  loop: [ca, libvirt-ca, qemu-ca, galera-ca]
  when: sf_tls_files | select('file') | list | length == 1
  vars:
    sf_tls_files: "{{ [sf_tls_authority | dirname ~ '/' ~ item] | product(['.key', '.pem']) | map('join') | list }}"
