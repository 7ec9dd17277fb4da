---
- name: Install the helper that copies the states of guests' TPMs
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /etc/systemd/system/{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [sf-tpm.socket, sf-tpm.service]
  register: sf_tpm_units

- name: Open its socket
  ansible.builtin.systemd_service:
    name: sf-tpm.socket
    enabled: true
    state: "{{ 'restarted' if sf_tpm_units is changed else 'started' }}"
    daemon_reload: "{{ sf_tpm_units is changed }}"
  when: not (ansible_check_mode and sf_tpm_units is changed)  # then the unit may not exist yet
