---
- name: Check the values for patching
  ansible.builtin.assert:
    that:
      - sf_patch_reboot in ['if_needed', 'always']
      - sf_patch_upgrade in ['upgrade', 'dist-upgrade']
      - sf_patch_nodes_at_once | string is match('([1-9][0-9]*|[1-9][0-9]?%|100%)$')
      - sf_patch_labels is mapping
      - sf_patch_tasks == '' or sf_patch_tasks_file is file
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

- name: Preview the upgrade
  when: ansible_check_mode and not sf_patch_is_primary
  block:
    - name: Simulate the upgrade with the host's present package lists
      ansible.builtin.command:
        argv: "{{ sf_patch_apt + ['--simulate', sf_patch_upgrade] }}"
      register: sf_patch_simulated
      changed_when: false
      check_mode: false

    - name: Show the packages that would change
      ansible.builtin.debug:
        msg: "{{ sf_patch_simulated.stdout_lines | select('match', 'Inst |Remv ') }}"
