---
- name: Install MariaDB
  ansible.builtin.import_tasks: install.yml

# The package of a new host may be of another series than its distribution suggested.
- name: Check the members
  ansible.builtin.import_tasks: preflight.yml
  when: sf_has_galera

- name: Configure MariaDB
  ansible.builtin.import_tasks: configure.yml

- name: Run one server, or a primary with replicas
  ansible.builtin.import_tasks: replication.yml
  when: not sf_has_galera

- name: Run a Galera cluster
  ansible.builtin.include_tasks: galera.yml
  when: sf_has_galera and not ansible_check_mode
