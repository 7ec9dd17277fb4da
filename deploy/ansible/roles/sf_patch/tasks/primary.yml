---
# The inventory does not show a promotion.
- name: Ask MariaDB whether it is a primary with replicas
  ansible.builtin.command:
    argv: [bash, -s, "{{ groups.get('mariadb', []) | length }}"]
    stdin: "{{ lookup('ansible.builtin.file', 'is-primary.sh') }}"
  register: sf_patch_database
  changed_when: false
  check_mode: false
  when: not sf_patch_is_member and ('mariadb' in group_names or 'database_nodes' in group_names)
