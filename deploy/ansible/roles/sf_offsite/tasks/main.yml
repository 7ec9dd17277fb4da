---
# compat(0.4.0): it lacks the command. The units of a later release then stay as they are.
- name: Ask whether the release makes off-site copies
  ansible.builtin.command: /opt/sf/venvs/{{ sf_release }}/bin/fleet ctl offsite --help
  register: sf_offsite_help
  changed_when: false
  failed_when: false
  check_mode: false

- name: Schedule the off-site copy
  ansible.builtin.include_tasks: schedule.yml
  when: sf_offsite_help.rc == 0 and sf_offsite_repository != ''

- name: End the off-site copy
  ansible.builtin.include_tasks: remove.yml
  when: sf_offsite_help.rc == 0 and sf_offsite_repository == ''
