---
- name: Require a key for Ceph's servers
  ansible.builtin.import_tasks: ceph_require_key.yml

- name: Ask Ceph
  when: sf_patch_ceph_keyring != ''
  delegate_to: localhost
  vars:
    ansible_become: false
  block:
    - name: Ask Ceph for the host's OSDs and monitor
      ansible.builtin.command:
        argv: "{{ sf_patch_ceph + ['find'] }}"
        stdin: "{{ sf_patch_ceph_settings | to_json }}"
      register: sf_patch_ceph_found
      changed_when: false
      check_mode: false

    - name: Refuse servers of another Ceph cluster
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} runs {{ sf_patch_ceph_programs }}, but the cluster of sf_patch_ceph_keyring
          has no OSD or monitor with the host's name or address
      when: sf_patch_ceph_programs != '' and sf_patch_ceph_found.stdout == ''

    - name: Clear the flags that an earlier run has left
      ansible.builtin.command:
        argv: "{{ sf_patch_ceph + ['release'] }}"
        stdin: "{{ sf_patch_ceph_settings | combine({'run': ''}) | to_json }}"
      register: sf_patch_ceph_left
      changed_when: sf_patch_ceph_left.stdout != ''
      when: sf_patch_has_ceph and not ansible_check_mode

- name: Let each host of Ceph go alone
  ansible.builtin.group_by:
    key: sf_with_ceph
  changed_when: false
  when: sf_patch_has_ceph
