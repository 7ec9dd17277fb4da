---
- name: Install the units that look after the firewall, the bridges and the logs
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: "{{ '/etc/systemd/system' if '.' in item else '/usr/local/sbin' }}/{{ item }}"
    mode: "{{ '0644' if '.' in item else '0755' }}"
  loop:
    - sf-nat-chains
    - sf-firewall
    - sf-firewall.service
    - sf-uplinks
    - sf-uplinks.service
    - sf-cut-logs
    - sf-cut-logs.service
    - sf-cut-logs.timer
  register: sf_hypervisor_watchers

- name: Start them
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: true
    daemon_reload: "{{ sf_hypervisor_watchers is changed }}"
    state: "{{ 'restarted' if sf_hypervisor_watchers is changed else 'started' }}"
  loop: [sf-firewall.service, sf-uplinks.service, sf-cut-logs.timer]
  when: not (ansible_check_mode and sf_hypervisor_watchers is changed)  # then the units may not exist yet
