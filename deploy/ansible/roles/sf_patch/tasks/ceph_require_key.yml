---
- name: Look for Ceph's servers on the host
  ansible.builtin.command:
    argv: [bash, -s]
    stdin: "{{ lookup('ansible.builtin.file', 'ceph-identity.sh') }}"
    strip_empty_ends: false
  register: sf_patch_identity
  changed_when: false
  check_mode: false

- name: Refuse a host whose reboot could not wait for Ceph
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} runs {{ sf_patch_ceph_programs }}, and a reboot that does not wait for Ceph can stall
      all guests. Set sf_patch_ceph_keyring; see docs/operator/ceph-on-hosts.md
  when: sf_patch_ceph_keyring == '' and sf_patch_ceph_programs != ''
