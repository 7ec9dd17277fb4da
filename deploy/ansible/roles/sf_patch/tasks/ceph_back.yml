---
- name: Wait until the host's OSDs and monitor are back
  ansible.builtin.command:
    argv: "{{ sf_patch_ceph + ['back'] }}"
    stdin: "{{ sf_patch_ceph_settings | to_json }}"
  delegate_to: localhost
  vars:
    ansible_become: false
  register: sf_patch_ceph_back
  changed_when: false
  until: sf_patch_ceph_back is not failed
  retries: "{{ sf_reboot_seconds | int // 5 }}"
  delay: 5
  when: sf_patch_has_ceph
