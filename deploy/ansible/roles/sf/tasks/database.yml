---
- name: Bring the database to the schema of this release
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['migrate-db'] }}"
    chdir: /
  register: sf_schema
  changed_when: (sf_schema.stdout | from_json).before != (sf_schema.stdout | from_json).after
  when: not ansible_check_mode

- name: Show the warnings of the migration, such as duplicate MAC addresses
  ansible.builtin.debug:
    var: sf_schema.stderr_lines
  when: "'warning: ' in sf_schema.stderr | default('')"

- name: Grant access to new tables
  ansible.builtin.import_role:
    name: sf_mariadb
    tasks_from: grants
  when: not ansible_check_mode

- name: Read the cluster-wide settings
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['get-config'] }}"
    chdir: /
  register: sf_stored
  changed_when: false
  failed_when: sf_stored.rc != 0 and not ansible_check_mode
  check_mode: false
  when: sf_cluster_config | length > 0 or sf_has_ksm_everywhere

- name: Change the cluster-wide settings
  ansible.builtin.command:
    argv: "{{ ['true'] if ansible_check_mode else sf_ctl + ['set-config'] + item }}"
    chdir: /
  loop: "{{ sf_wanted_settings | sf_changed_settings(sf_settings) }}"
  vars:
    sf_wanted_settings: >-
      {{ sf_cluster_config | sf_with_ksm_ratio(sf_settings) if sf_has_ksm_everywhere else sf_cluster_config }}
    sf_settings: "{{ (sf_stored.stdout | from_json)['items'] if sf_stored.rc | default(1) == 0 else [] }}"
  register: sf_set
  changed_when: sf_set.rc == 0
  # These name what a node offers, which it may get only in this run. late_settings.yml repeats them.
  failed_when: sf_set.rc != 0 and item[0] | upper not in ['NEW_DISKS_POOL', 'MACHINE_TYPE']
  check_mode: false
