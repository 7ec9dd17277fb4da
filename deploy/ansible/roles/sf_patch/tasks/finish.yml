---
- name: Remove the note of the boot id
  ansible.builtin.file:
    path: "{{ sf_patch_note }}"
    state: absent
  when: not ansible_check_mode

- name: Compare the running kernel with the installed kernels
  ansible.builtin.command:
    argv: [bash, -s, /boot]
    stdin: "{{ lookup('ansible.builtin.file', 'old-kernel.sh') }}"
  register: sf_patch_kernel
  changed_when: false
  check_mode: false

# This is no reason to reboot: the boot loader would choose the same kernel again.
- name: Warn of an old kernel
  ansible.builtin.debug:
    msg: "WARNING: {{ inventory_hostname }} {{ sf_patch_kernel.stdout }}; if it has rebooted, check its boot loader"
  when: sf_patch_kernel.stdout != ''

- name: Name the hosts that had nothing to do
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} had nothing to install, run or reboot for"
  when: not sf_patch_is_primary and 'sf_with_work' not in group_names

- name: Name the primary that was left out
  ansible.builtin.debug:
    msg: >-
      {{ inventory_hostname }} is not patched, because it is the MariaDB primary and has replicas;
      see docs/operator/mariadb-replicas.md#patch-the-mariadb-primary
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

    - name: Fail if it finished no node
      ansible.builtin.fail:
        msg: the maintenance finished no node; see docs/operator/patching.md#patch-the-hosts-that-were-left-out
      when: sf_patch_shown.stdout | from_json | sf_nodes_in('finished') == []
