---
- name: Set the passwords and limits of MariaDB's accounts
  ansible.builtin.command:
    cmd: "{{ sf_mariadb_client }}"
    stdin: "{{ lookup('ansible.builtin.template', 'accounts.sql.j2') }}"
  register: sf_mariadb_passwords
  changed_when: sf_mariadb_passwords.stdout != ''
  no_log: true
