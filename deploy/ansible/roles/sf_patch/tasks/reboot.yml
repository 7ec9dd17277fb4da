---
- name: Look for reasons to reboot
  ansible.builtin.command:
    argv: [bash, -s]
    stdin: "{{ lookup('ansible.builtin.file', 'reboot-reasons.sh') }}"
  register: sf_patch_reasons
  changed_when: false

- name: Read the noted and the present boot id
  ansible.builtin.command:
    argv: [cat, "{{ sf_patch_note }}", /proc/sys/kernel/random/boot_id]
  register: sf_patch_boot_ids
  changed_when: false
  when: sf_patch_reboot == 'always'

- name: Reboot the host
  vars:
    sf_patch_has_rebooted: "{{ sf_patch_boot_ids.stdout_lines | unique | length == 2 }}"
  when: >-
    sf_patch_reasons.stdout != ''
    or (sf_patch_reboot == 'always' and (sf_patch_upgraded is changed or not sf_patch_has_rebooted))
  block:
    - name: Say why the host reboots
      ansible.builtin.debug:
        msg: "{{ sf_patch_reasons.stdout_lines or ['sf_patch_reboot is always'] }}"

    - name: Require that Ceph can still do without the host
      ansible.builtin.import_tasks: ceph_hold.yml

    # Servers that were down when the run began may have started since.
    - name: Require a key for Ceph's servers
      ansible.builtin.import_tasks: ceph_require_key.yml

    # The upgrade can take an hour, and can restart this host's servers.
    - name: Require that the other servers can still stand in
      ansible.builtin.import_tasks: stand_in.yml

    # A node that was skipped during the upgrade may have guests again.
    - name: Require that the node is still ready
      ansible.builtin.command:
        argv: "{{ sf_patch_show }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_patch_latest
      changed_when: false
      failed_when: >-
        sf_patch_latest.rc != 0
        or sf_node_name | string not in sf_patch_latest.stdout | from_json | sf_nodes_in('ready')
      until: sf_patch_latest.rc == 0
      retries: "{{ sf_health_seconds | int // 5 }}"
      delay: 3
      when: "'hypervisors' in group_names"

    - name: Reboot, and wait for another boot id
      ansible.builtin.reboot:
        boot_time_command: cat /proc/sys/kernel/random/boot_id
        reboot_timeout: "{{ sf_reboot_seconds | int }}"
