---
- name: Warn that Ceph is not asked
  ansible.builtin.debug:
    msg: >-
      WARNING: {{ inventory_hostname }} runs {{ sf_patch_ceph_programs }}, and sf_patch_ceph_keyring is not set.
      Its reboot does not wait for Ceph, and can stall all guests; see docs/operator/ceph-on-hosts.md
  when: sf_patch_ceph_keyring == '' and sf_patch_ceph_programs != ''
