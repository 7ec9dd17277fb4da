---
- name: Install the units
  ansible.builtin.copy:
    src: "{{ sf_checkout }}/systemd/{{ item }}"
    dest: /etc/systemd/system/{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: "{{ sf_unit_files }}"

- name: Create the drop-in directories
  ansible.builtin.file:
    path: /etc/systemd/system/{{ item }}.service.d
    state: directory
    owner: root
    group: root
    mode: "0755"
  loop: "{{ sf_daemons }}"

- name: Give each daemon its paths and secrets
  ansible.builtin.template:
    src: paths.conf.j2
    dest: /etc/systemd/system/{{ item }}.service.d/10-paths.conf
    owner: root
    group: root
    mode: "0644"
  loop: "{{ sf_daemons }}"
