---
- name: Check that no bridge cuts the host off
  ansible.builtin.command:
    argv: [sh, -s, "{{ item.key }}", "{{ item.value or '' }}"]
    stdin: "{{ lookup('ansible.builtin.file', 'check-bridge.sh') }}"
  loop: "{{ sf_bridges | dict2items }}"
  check_mode: false
  changed_when: false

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
