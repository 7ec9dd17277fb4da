---
# First, because a server with Galera's settings must never start without them.
- name: Install the hooks of a Galera member
  ansible.builtin.import_tasks: galera_hooks.yml
  when: sf_has_galera

- name: Write MariaDB's configuration
  ansible.builtin.template:
    src: "{{ item | basename }}.j2"
    dest: /etc/mysql/{{ item }}
    mode: "0644"
    # A server with an unknown option would not start after its next reboot. Galera's file alone lacks an address.
    validate: >-
      {{ sf_mariadb_server ~ ' --defaults-file=%s --user=mysql --wsrep-cluster-address=gcomm:// --help --verbose'
      if '.cnf' in item else omit }}
  loop: >-
    {{ (['mariadb.conf.d/92-fleet-galera.cnf'] if sf_has_galera else [])
    + ['mariadb.conf.d/90-fleet.cnf', 'mariadb.conf.d/91-fleet-size.cnf', 'fleet-grants.sql'] }}

- name: Write the login for backups
  ansible.builtin.template:
    src: fleet-backup.cnf.j2
    dest: /etc/mysql/fleet-backup.cnf
    mode: "0600"
  diff: false
