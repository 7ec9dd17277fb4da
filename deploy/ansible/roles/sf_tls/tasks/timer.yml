---
- name: Install the scripts that switch certificates
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /usr/local/sbin/{{ item }}
    mode: "0755"
  loop: [sf-certificates, sf-reload-certificate]

- name: Install their units
  ansible.builtin.template:
    src: "{{ item | replace('-boot', '') }}.j2"
    dest: /etc/systemd/system/{{ item }}
    mode: "0644"
  loop: [sf-certificates.service, sf-certificates-boot.service, sf-certificates.timer]
  register: sf_tls_units

- name: Enable the units, and start the timer
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: true
    daemon_reload: "{{ sf_tls_starts_unit and sf_tls_units is changed }}"
    state: "{{ ('restarted' if sf_tls_units is changed else 'started') if sf_tls_starts_unit else omit }}"
  vars:
    sf_tls_starts_unit: "{{ item.endswith('.timer') and sf_manage_services | bool }}"
  loop: [sf-certificates-boot.service, sf-certificates.timer]
  when: not (ansible_check_mode and sf_tls_units is changed)  # then the units may not exist yet

- name: Note that the host's other certificates need not repeat this
  ansible.builtin.set_fact:
    sf_tls_has_timer: true
