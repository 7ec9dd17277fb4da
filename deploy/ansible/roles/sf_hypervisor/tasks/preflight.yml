---
- name: Check that no bridge cuts the host off
  ansible.builtin.command:
    argv: [sh, -s, "{{ item.key }}", "{{ item.value or '' }}"]
    stdin: "{{ lookup('ansible.builtin.file', 'check-bridge.sh') }}"
  loop: "{{ sf_bridges | dict2items }}"
  check_mode: false
  changed_when: false

- name: Check that the VLANs suit the host
  ansible.builtin.command:
    argv: [python3, -I, "-", check]
    stdin: "{{ lookup('ansible.builtin.file', 'sf-vlans') }}"
  environment:
    VLANS: "{{ sf_vlan_list | to_json }}"
  when: sf_hypervisor_has_vlans
  check_mode: false
  changed_when: false

- name: Check that the guests keep their folders
  ansible.builtin.command:
    argv: [sh, -s, "{{ sf_instances_path }}", "{{ sf_blobs_path }}", /etc/sf/config, /etc/libvirt/qemu]
    stdin: "{{ lookup('ansible.builtin.file', 'check-paths.sh') }}"
  # The other playbooks, such as drain.yml, do not write the configuration.
  when: sf_needs_wheel | default(true)
  check_mode: false
  changed_when: false

- name: Choose the default network
  ansible.builtin.import_tasks: user_network.yml

- name: Check that ksmtuned does not control KSM too
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - >-
        if systemctl --quiet is-enabled ksmtuned.service || systemctl --quiet is-active ksmtuned.service; then
        echo 'ksmtuned controls KSM here: set sf_ksm to false, or run systemctl disable --now ksmtuned ksm' >&2;
        exit 1; fi
  when: sf_ksm | bool
  check_mode: false
  changed_when: false
