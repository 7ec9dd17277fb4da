---
- name: Stop keepalived
  ansible.builtin.systemd_service:
    name: "{{ sf_keepalived_unit }}"
    state: stopped
    enabled: false

- name: Remove the files of keepalived
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ sf_keepalived_file }}"
    - /etc/sf/deployed/{{ sf_keepalived_unit }}
    - /etc/systemd/system/{{ sf_keepalived_unit }}
