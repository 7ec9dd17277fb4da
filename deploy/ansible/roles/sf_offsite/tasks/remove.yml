---
# The repository keeps its sets.

- name: Stop the timer and a running copy
  ansible.builtin.command:
    argv: [systemctl, disable, --now, sf-offsite.timer, sf-offsite.service]
    removes: /etc/systemd/system/sf-offsite.timer

- name: Expect no further copy
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', 'offsite', 'monitor', 'off'] }}"
  changed_when: true

- name: Remove the units and the secrets
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: [/etc/systemd/system/sf-offsite.timer, /etc/systemd/system/sf-offsite.service, /etc/sf/secrets/offsite]
