---
- name: Check the values for MariaDB and Redis
  ansible.builtin.assert:
    that: sf_accounts_faults == []
    quiet: true
    fail_msg: "{{ sf_accounts_faults | join('\n') }}"
  vars:
    sf_accounts_faults: >-
      {{ sf_accounts_minimums | sf_server_faults(
      seed=lookup('ansible.builtin.file', sf_accounts_seed_file) if sf_accounts_seed_file is file else none) }}
  when: group_names | intersect(['mariadb', 'redis']) | length > 0
