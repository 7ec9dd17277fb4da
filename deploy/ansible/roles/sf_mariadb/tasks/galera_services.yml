---
- name: Write the watchdog's login
  ansible.builtin.template:
    src: fleet-watchdog.cnf.j2
    dest: /etc/mysql/fleet-watchdog.cnf
    group: mysql
    mode: "0640"
  diff: false

- name: Install the programs
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /usr/local/sbin/
    mode: "0755"
  loop: "{{ sf_galera_services }}"
  register: sf_galera_programs

- name: Install their units
  ansible.builtin.template:
    src: "{{ item }}.service.j2"
    dest: /etc/systemd/system/{{ item }}.service
    mode: "0644"
  loop: "{{ sf_galera_services }}"
  register: sf_galera_units

- name: Start them
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: true
    daemon_reload: "{{ sf_galera_units is changed }}"
    state: "{{ 'restarted' if sf_galera_programs is changed or sf_galera_units is changed else 'started' }}"
  loop: "{{ sf_galera_services }}"

# A closed port would otherwise show only after a power cut.
- name: Check that the members reach each other on port 4569
  ansible.builtin.command: /usr/local/sbin/sf-galera-majority check
  changed_when: false
  when: sf_galera_voters != [] and sf_mariadb_in_run == groups.mariadb

- name: Stop the votes
  ansible.builtin.command:
    cmd: systemctl disable --now sf-galera-majority  # noqa: command-instead-of-module - the unit may not exist
    removes: /etc/systemd/system/multi-user.target.wants/sf-galera-majority.service
  when: sf_galera_voters == []
