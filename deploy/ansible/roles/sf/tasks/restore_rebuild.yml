---
# These commands exit with 1 if they have findings, such as a node that is off. The operator judges those.

- name: Try the rebuild
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', 'rebuild-ledger', '--dry-run'] }}"
  register: sf_dry_run
  changed_when: false
  failed_when: sf_dry_run.rc not in [0, 1] or sf_dry_run.stdout == ''

- name: Show the dry run
  ansible.builtin.debug:
    msg: "{{ sf_dry_run.stdout }}\n{{ sf_dry_run.stderr }}"

- name: Ask whether to apply it
  ansible.builtin.pause:
    prompt: |-
      The rebuild records the guests and snapshots above in the ledger. It stops no guest and deletes no file.
      You can put back missing images and snapshots afterwards.
      Type yes to apply the rebuild
  register: sf_rebuild_answer
  when: not sf_restore_rebuild | bool

- name: Rebuild and check the ledger
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', item] }}"
  loop: [rebuild-ledger, verify-ledger, audit-domains]
  register: sf_rebuilt
  changed_when: item == 'rebuild-ledger'
  failed_when: sf_rebuilt.rc not in [0, 1] or sf_rebuilt.stdout == ''
  when: sf_restore_rebuild | bool or sf_rebuild_answer.user_input == 'yes'

- name: Show what remains to do
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'restore_remains.j2') }}"
