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

- name: Warn of a network that only an earlier default has chosen
  ansible.builtin.debug:
    msg: >-
      WARNING: {{ inventory_hostname }} keeps the network default=user, on which guests reach the host's loopback
      services. New hosts get default=libvirt:default. Set sf_node_networks to one of them;
      see docs/operator/upgrade.md.
  when: sf_node_networks == 'default=user' and 'sf_node_networks' not in hostvars[inventory_hostname]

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
