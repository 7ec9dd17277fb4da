---
- name: Read {{ item.key }}
  ansible.builtin.command:
    argv: [runuser, -u, sf, --, /opt/sf/venv/bin/fleet, --json, ctl, get-config, "{{ item.key }}"]
    chdir: /
  register: sf_api_old
  changed_when: false

- name: Set {{ item.key }}
  ansible.builtin.command:
    argv: [runuser, -u, sf, --, /opt/sf/venv/bin/fleet, --json, ctl, set-config, "{{ item.key }}", "{{ item.value }}"]
    chdir: /
  register: sf_api_new
  changed_when: sf_api_new.stdout != sf_api_old.stdout
