---
- name: Install MariaDB
  ansible.builtin.import_tasks: install.yml

- name: Protect MariaDB from the kernel's OOM killer
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: oom_score
  vars:
    sf_protected_units: [mariadb]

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
