---
- name: Install the unit that creates the VLANs at boot
  ansible.builtin.copy:
    src: "{{ item.path | basename }}"
    dest: "{{ item.path }}"
    mode: "{{ item.mode }}"
  loop:
    - {path: /usr/local/sbin/sf-vlans, mode: "0755"}
    - {path: /etc/systemd/system/sf-vlans.service, mode: "0644"}
  register: sf_hypervisor_vlan_unit

# This precedes the list, so that a VLAN whose removal is refused also returns after a reboot.
- name: Create and remove VLANs
  ansible.builtin.command:
    argv: [/usr/local/sbin/sf-vlans, apply]
    stdin: "{{ sf_vlan_list | to_json }}"
  register: sf_hypervisor_vlans_applied
  changed_when: sf_hypervisor_vlans_applied.stdout != ''

- name: Write the list of VLANs
  ansible.builtin.copy:
    content: "{{ sf_vlan_list | to_nice_json }}\n"
    dest: /etc/sf-vlans.json
    mode: "0644"

- name: Enable the unit while there are VLANs
  ansible.builtin.systemd_service:
    name: sf-vlans.service
    enabled: "{{ sf_vlan_list != [] }}"
    daemon_reload: "{{ sf_hypervisor_vlan_unit is changed }}"
  when: not (ansible_check_mode and sf_hypervisor_vlan_unit is changed)
