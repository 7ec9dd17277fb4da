---
# A run that continues repeats all of this, so each step is safe to repeat.

- name: Look for a promotion since the run began
  ansible.builtin.import_tasks: primary.yml

- name: Refuse a new primary
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} has become the MariaDB primary; run patch.yml again, which leaves it out"
  when: sf_patch_is_primary

- name: Require that the other servers can stand in
  ansible.builtin.import_tasks: stand_in.yml

- name: Note the boot id
  ansible.builtin.command:
    argv: [cp, /proc/sys/kernel/random/boot_id, "{{ sf_patch_note }}"]
    creates: "{{ sf_patch_note }}"

- name: Upgrade and reboot
  block:
    # An upgrade of Ceph or of its container engine can restart the OSDs.
    - name: Prepare Ceph
      ansible.builtin.import_tasks: ceph_hold.yml

    - name: Upgrade the packages
      ansible.builtin.import_tasks: upgrade.yml

    - name: Run the operator's tasks
      ansible.builtin.include_tasks: "{{ sf_patch_tasks_file }}"
      when: sf_patch_tasks != ''

    - name: Reboot if needed
      ansible.builtin.import_tasks: reboot.yml

    - name: Wait for Ceph
      ansible.builtin.import_tasks: ceph_back.yml
  always:
    - name: Release Ceph
      ansible.builtin.import_tasks: ceph_release.yml

- name: Wait for the host's servers
  ansible.builtin.import_tasks: returned.yml

- name: Wait until the daemons work
  ansible.builtin.include_role:
    name: sf
    tasks_from: health
  when: sf_daemons | length > 0

- name: Give the node back to fleet
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['maintenance', 'done', sf_node_name] }}"
  delegate_to: "{{ sf_control_host }}"
  changed_when: true
  when: "'hypervisors' in group_names"
