---
# Changes nothing. The exit code of `check-rollback` does not tell a listing from an error.

- name: Find out what has changed since the upgrade  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.command:
    argv: "{{ sf_as_ledger_user + [sf_upgraded_fleet, '--json', 'ctl', 'check-rollback'] }}"
    chdir: /
  # Ansible evaluates this also in a run without a control host, which skips the task.
  delegate_to: "{{ sf_upgraded_control | first | default(inventory_hostname) }}"
  register: sf_checked
  changed_when: false
  failed_when: "'state' not in sf_checked.stdout | default('{}', true) | from_json"
  check_mode: false
  run_once: true

- name: Note the answer of the ledger
  ansible.builtin.set_fact:
    sf_ledger: "{{ sf_checked.stdout | from_json }}"
  when: sf_checked is not skipped

- name: Ask for confirmation  # noqa: run-once[task] - the plays use the linear strategy
  when:
    - sf_loads_backup and not sf_is_rolling_back and sf_change_accepted is not defined
    - sf_ledger.changes + sf_ledger.unreadable != []
  run_once: true
  block:
    - name: List the changes
      ansible.builtin.debug:
        msg: "{{ lookup('ansible.builtin.template', 'rollback_changes.j2') }}"

    - name: Wait for the answer
      ansible.builtin.pause:
        prompt: Type yes to put the ledger back to {{ sf_ledger.taken_at }}
      register: sf_rollback_answer
      when: not sf_rollback_confirmed | bool and not ansible_check_mode

    - name: Require the confirmation
      ansible.builtin.assert:
        that: sf_rollback_confirmed | bool or ansible_check_mode or sf_rollback_answer.user_input == 'yes'
        fail_msg: "{{ sf_without_answer }}. To roll back, answer yes, or add -e sf_rollback_confirmed=true"
        quiet: true

    - name: Note the confirmation
      ansible.builtin.set_fact:
        sf_change_accepted: true
