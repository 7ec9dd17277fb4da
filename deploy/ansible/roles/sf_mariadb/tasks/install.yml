---
- name: Install MariaDB
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: "{{ ['mariadb-server'] + (['galera-4', 'mariadb-backup', 'socat'] if sf_has_galera else []) }}"

- name: Check that this MariaDB is safe to replicate
  ansible.builtin.import_tasks: version.yml
  when: sf_mariadb_replicated and not (ansible_check_mode and sf_missing_packages is changed)

- name: Let MariaDB read the host's key
  ansible.builtin.user:
    name: mysql
    groups: [sf-tls]
    append: true
  # With --check the group may not exist yet.
  when: not ansible_check_mode

# Galera's ports have no login, so any certificate of this authority gives full access to the ledger.
- name: Give the member a certificate from Galera's own authority
  ansible.builtin.include_role:
    name: sf_tls
  vars:
    sf_tls_for: {authority: galera-ca, folder: "{{ sf_galera_tls }}", group: mysql, members: mariadb}
  when: sf_has_galera
