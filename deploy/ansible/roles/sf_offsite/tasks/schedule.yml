---
# No task opens the repository, so its outage holds up no roll-out.

- name: Check sf_offsite_time
  ansible.builtin.command:
    argv: [systemd-analyze, calendar, --, "{{ sf_offsite_time }}"]
  changed_when: false
  check_mode: false

- name: Configure restic
  ansible.builtin.import_tasks: configure.yml

- name: Install the service and the timer of the off-site copy
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: /etc/systemd/system/{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [sf-offsite.service, sf-offsite.timer]
  register: sf_offsite_units

- name: Make an off-site copy every night
  ansible.builtin.systemd:
    name: sf-offsite.timer
    enabled: true
    state: started
    daemon_reload: "{{ sf_offsite_units is changed }}"
  when: not (ansible_check_mode and sf_offsite_units is changed)  # then the unit may not exist yet

- name: Report a copy that is overdue, even the first
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'ctl', 'offsite', 'monitor', 'on'] }}"
  register: sf_offsite_monitored
  changed_when: sf_offsite_monitored.rc == 0 and (sf_offsite_monitored.stdout | from_json).changed
  when: not ansible_check_mode
