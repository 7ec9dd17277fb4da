---
- name: Install the scripts and the unit's settings
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: "{{ item.folder }}/"
    mode: "{{ item.mode }}"
    directory_mode: "0755"
  loop:
    - {src: sf-galera, folder: /usr/local/sbin, mode: "0755"}
    - {src: sf-galera-view, folder: /usr/local/sbin, mode: "0755"}
    - {src: galera.conf, folder: /etc/systemd/system/mariadb.service.d, mode: "0644"}

# The unit makes this folder too, but a new member gets its floor before its first start.
- name: Make the folder of the member's records
  ansible.builtin.file:
    path: /var/lib/sf-galera
    state: directory
    owner: mysql
    group: mysql
    mode: "0755"
  when: not ansible_check_mode

- name: Start MariaDB at boot, with these settings
  ansible.builtin.systemd_service:
    name: mariadb
    enabled: true
    daemon_reload: true
  when: not ansible_check_mode
