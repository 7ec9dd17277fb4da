---
- name: Remove the note of the boot id
  ansible.builtin.file:
    path: "{{ sf_patch_note }}"
    state: absent

- name: Name the primary that was left out
  ansible.builtin.debug:
    msg: >-
      {{ inventory_hostname }} is not patched, because it is the MariaDB primary and has replicas;
      see docs/operator/patching.md#patch-the-mariadb-primary
  when: sf_patch_is_primary

- name: Report on the maintenance
  when: sf_patch_shown is defined and inventory_hostname == groups.sf_to_patch | intersect(groups.hypervisors) | min
  block:
    - name: Read the result
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['maintenance', 'show'] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_patch_result
      changed_when: false

    - name: Show the result, and fail if the maintenance did not complete
      ansible.builtin.debug:
        msg: "{{ sf_patch_result.stdout_lines + sf_patch_result.stderr_lines }}"
      failed_when: (sf_patch_shown.stdout | from_json).state != 'done'
