---
- name: Check the values for patching
  ansible.builtin.assert:
    that:
      - sf_patch_reboot in ['if_needed', 'always']
      - sf_patch_upgrade in ['upgrade', 'dist-upgrade']
      - sf_patch_nodes_at_once | string is match('([1-9][0-9]*|[1-9][0-9]?%|100%)$')
      - sf_patch_labels is mapping
      - sf_patch_tasks == '' or sf_patch_tasks_file is file
      - sf_patch_health_check == '' or sf_patch_health_check_file is file
      - sf_patch_settle_seconds | string is match('[0-9]*$')
    fail_msg: a variable does not meet the condition shown; see docs/operator/patching.md
    quiet: true

- name: Check that YAML has changed no label
  ansible.builtin.assert:
    that: sf_patch_labels.values() | reject('string') | reject('integer') | list == []
    fail_msg: >-
      sf_patch_labels has a value such as 1.10 or yes, which YAML does not read as text;
      put it in quotes, as `fleet node show` prints it
    quiet: true

- name: Find the MariaDB primary
  ansible.builtin.import_tasks: primary.yml

- name: Take all other hosts
  ansible.builtin.group_by:
    key: sf_to_patch
  changed_when: false
  when: not sf_patch_is_primary

- name: Find out what each host needs
  ansible.builtin.import_tasks: survey.yml
  when: not sf_patch_is_primary
