---
- name: Stop the daemons
  ansible.builtin.import_tasks: stop.yml

- name: List what has changed while the daemons stopped
  ansible.builtin.import_tasks: undo_changes.yml
  vars:
    sf_without_answer: the daemons are stopped, and nothing else was changed; rollout.yml starts them again
  when: sf_loads_backup and not sf_is_rolling_back and sf_change_accepted is not defined

- name: Keep roll-outs away until the rollback has ended
  ansible.builtin.command: /opt/sf/sf-deploy begin-rollback
  changed_when: true
  when: sf_undo and sf_loads_backup

# If an interrupted run has loaded the backup, this only repeats its answer.
- name: Load the upgrade's backup
  ansible.builtin.command:
    argv: >-
      {{ sf_as_ledger_user
      + [sf_upgraded_fleet, '--json', 'ctl', 'roll-back-ledger', sf_ledger.archive, '--daemons-stopped'] }}
    chdir: /
  register: sf_loaded
  changed_when: true
  when: (sf_loads_backup or sf_is_rolling_back) and inventory_hostname in sf_backup_hosts[:1]

- name: Restore the earlier release's files
  ansible.builtin.command: /opt/sf/sf-deploy undo-upgrade
  changed_when: true
  when: sf_undo

- name: End the work that was open in the backup
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['after-restore', '--daemons-stopped'] }}"
    chdir: /
  changed_when: true
  when: sf_loaded is not skipped and (sf_loaded.stdout | from_json).needs_after_restore
