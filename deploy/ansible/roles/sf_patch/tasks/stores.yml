---
- name: Wait until MariaDB and Redis work
  ansible.builtin.command:
    argv: "{{ ['bash', '-s'] + hostvars[item].group_names }}"
    stdin: "{{ lookup('ansible.builtin.file', 'check-stores.sh') }}"
  delegate_to: "{{ item }}"
  loop: "{{ sf_patch_checked_hosts }}"
  register: sf_patch_store
  changed_when: false
  until: sf_patch_store is not failed
  retries: "{{ sf_health_seconds | int // 3 }}"
  delay: 3
  when: inventory_hostname in sf_patch_store_hosts
