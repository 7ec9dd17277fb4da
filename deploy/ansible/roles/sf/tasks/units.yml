---
- name: Write the units
  ansible.builtin.import_tasks: unit_files.yml

- name: Start the daemons with the machine  # noqa: command-instead-of-module - the module takes one unit at a time
  ansible.builtin.command: systemctl enable --no-reload {{ sf_unit_files | join(' ') }}
  register: sf_enabled
  changed_when: "'Created symlink' in sf_enabled.stderr"

- name: Restart the daemons
  ansible.builtin.import_tasks: restart.yml

- name: Check the host's health
  ansible.builtin.import_tasks: health.yml
