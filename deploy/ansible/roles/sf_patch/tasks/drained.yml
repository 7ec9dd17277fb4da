---
# The reboot of drain.yml.

- name: Look for Ceph
  ansible.builtin.import_tasks: ceph_find.yml

# Ceph would judge each host as if the others stayed up.
- name: Refuse to reboot several hosts of Ceph together
  ansible.builtin.fail:
    msg: several hosts of this batch have OSDs or a monitor; run again with `-e sf_nodes_serial=1`
  when: groups.get('sf_with_ceph', []) | intersect(ansible_play_batch) | length > 1

- name: Reboot
  when: not ansible_check_mode
  block:
    - name: Prepare Ceph
      ansible.builtin.import_tasks: ceph_hold.yml

    - name: Reboot
      ansible.builtin.reboot:
        reboot_timeout: "{{ sf_reboot_seconds | int }}"

    - name: Wait for Ceph
      ansible.builtin.import_tasks: ceph_back.yml
  always:
    - name: Release Ceph
      ansible.builtin.import_tasks: ceph_release.yml
