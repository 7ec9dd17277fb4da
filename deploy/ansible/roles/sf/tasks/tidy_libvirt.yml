---
- name: Install the script that removes libvirt's files of former domains
  ansible.builtin.copy:
    src: sf-tidy-libvirt
    dest: /usr/local/sbin/sf-tidy-libvirt
    owner: root
    group: root
    mode: "0755"

- name: Install its service and timer
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /etc/systemd/system/{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [sf-tidy-libvirt.service, sf-tidy-libvirt.timer]
  register: sf_tidy_units

- name: Run it daily
  ansible.builtin.systemd:
    name: sf-tidy-libvirt.timer
    enabled: true
    state: started
    daemon_reload: "{{ sf_tidy_units is changed }}"
  when: not (ansible_check_mode and sf_tidy_units is changed)  # then the unit may not exist yet
