---
- name: Set noout, and wait until Ceph can do without the host
  ansible.builtin.command:
    argv: "{{ sf_patch_ceph + ['hold'] }}"
    stdin: "{{ sf_patch_ceph_settings | to_json }}"
  delegate_to: localhost
  vars:
    ansible_become: false
  register: sf_patch_ceph_held
  changed_when: true
  until: sf_patch_ceph_held is not failed
  retries: "{{ sf_patch_ceph_seconds | int // 5 }}"
  delay: 5
  when: sf_patch_has_ceph
