---
- name: Set up KSM
  when: sf_ksm | bool
  block:
    - name: Install the unit that controls KSM
      ansible.builtin.copy:
        src: "{{ item.path | basename }}"
        dest: "{{ item.path }}"
        mode: "{{ item.mode }}"
      loop: "{{ sf_hypervisor_ksm_files }}"
      register: sf_hypervisor_ksm_installed

    - name: Find out whether this host can control KSM
      ansible.builtin.stat:
        path: /sys/kernel/mm/ksm/run
        get_checksum: false
        get_mime: false
        get_attributes: false
      register: sf_hypervisor_ksm_switch

    # Where the unit's conditions fail, a start would count as a change in every run.
    - name: Start the unit that controls KSM
      ansible.builtin.systemd_service:
        name: sf-ksm.service
        enabled: true
        daemon_reload: "{{ sf_hypervisor_ksm_installed is changed }}"
        state: "{{ sf_hypervisor_ksm_state if sf_hypervisor_ksm_switch.stat.writeable | default(false) else omit }}"
      vars:
        sf_hypervisor_ksm_state: "{{ 'restarted' if sf_hypervisor_ksm_installed is changed else 'started' }}"
      when: not (ansible_check_mode and sf_hypervisor_ksm_installed is changed)

# Only the role's own unit goes. KSM that the operator has set up stays as it is.
- name: Take back what the role has set up for KSM
  when: not sf_ksm | bool
  block:
    - name: Look for the unit that controls KSM
      ansible.builtin.stat:
        path: /etc/systemd/system/sf-ksm.service
      register: sf_hypervisor_ksm_unit

    - name: Stop the unit that controls KSM
      ansible.builtin.systemd_service:
        name: sf-ksm.service
        enabled: false
        state: stopped
      when: sf_hypervisor_ksm_unit.stat.exists

    - name: Remove the unit that controls KSM
      ansible.builtin.file:
        path: "{{ item.path }}"
        state: absent
      loop: "{{ sf_hypervisor_ksm_files }}"
      when: sf_hypervisor_ksm_unit.stat.exists
