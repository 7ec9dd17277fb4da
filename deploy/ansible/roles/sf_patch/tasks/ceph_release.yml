---
- name: Clear the flags noout that this run has set
  ansible.builtin.command:
    argv: "{{ sf_patch_ceph + ['release'] }}"
    stdin: "{{ sf_patch_ceph_settings | to_json }}"
  delegate_to: localhost
  vars:
    ansible_become: false
  register: sf_patch_ceph_released
  changed_when: sf_patch_ceph_released.stdout | default('') != ''
  when: sf_patch_has_ceph
