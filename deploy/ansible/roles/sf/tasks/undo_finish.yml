---
- name: Record what has changed since the upgrade
  ansible.builtin.import_tasks: restore_rebuild.yml
  vars:
    sf_restore_rebuild: true
  when: sf_loaded is not skipped and not (sf_loaded.stdout | from_json).is_unchanged

- name: Start the timers of the backups, and forget the upgrade
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['end-rollback'] }}"
  changed_when: true
