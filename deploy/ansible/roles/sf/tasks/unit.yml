---
# Installs the unit of one daemon, named by sf_unit, and restarts it if needed.

- name: Install the unit
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../../systemd/{{ sf_unit }}.service"
    dest: "/etc/systemd/system/{{ sf_unit }}.service"
    owner: root
    group: root
    mode: "0644"

- name: Create the drop-in directory
  ansible.builtin.file:
    path: "/etc/systemd/system/{{ sf_unit }}.service.d"
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Allow writes to the instance and blob paths
  ansible.builtin.template:
    src: paths.conf.j2
    dest: "/etc/systemd/system/{{ sf_unit }}.service.d/10-paths.conf"
    owner: root
    group: root
    mode: "0644"

- name: Start the daemon with the target
  ansible.builtin.systemd_service:
    name: "{{ sf_unit }}.service"
    enabled: true
    daemon_reload: "{{ sf_manage_services | bool }}"

- name: Restart the daemon if its files changed
  ansible.builtin.include_tasks: running.yml
  when: sf_manage_services | bool
