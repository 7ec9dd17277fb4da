---
- name: Look for a time service
  ansible.builtin.command:
    argv: [sh, -s]
    stdin: "{{ lookup('ansible.builtin.file', 'time-service.sh') }}"
  register: sf_time_service
  changed_when: false
  check_mode: false

- name: Install chrony if the host has no time service
  ansible.builtin.include_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: [chrony]
  when: sf_time_service.stdout == 'missing'

- name: Run the time service, also after a boot
  ansible.builtin.systemd_service:
    name: "{{ 'chrony' if sf_time_service.stdout == 'missing' else sf_time_service.stdout }}"
    enabled: true
    masked: false
    state: started
  when:
    - sf_time_service.stdout != 'container'
    - not (ansible_check_mode and sf_time_service.stdout == 'missing')
