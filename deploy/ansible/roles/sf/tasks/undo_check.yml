---
# Changes nothing.

# The ledger may have been converted since the upgrade, and such a release would write on several members.
- name: Require a release that enforces one writer on Galera
  ansible.builtin.assert:
    that: not sf_has_galera or sf_plan.release | sf_ledger_format >= 'r0026'
    fail_msg: release {{ sf_plan.release }} cannot run on Galera; see docs/operator/convert-to-galera.md#go-back
    quiet: true

- name: Check the ledger
  when: sf_upgraded_control != []
  block:
    - name: List what has changed
      ansible.builtin.import_tasks: undo_changes.yml
      vars:
        sf_without_answer: nothing was changed

    - name: Require a ledger for the earlier release  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.assert:
        that: sf_ledger['ledger_format' if sf_loads_backup else 'present_format'] == sf_plan.release | sf_ledger_format
        fail_msg: >-
          release {{ sf_plan.release }} cannot use this ledger, and the ledger knows no upgrade from that release;
          nothing was changed. Run restore.yml in the checkout of that release, with a backup from before the upgrade
        quiet: true
      run_once: true

    - name: Require the host that has the backup  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.assert:
        that: sf_backup_hosts != []
        fail_msg: >-
          the upgrade's backup is {{ sf_ledger.archive }} on {{ sf_ledger.host }}; the run must include that host
        quiet: true
      when: sf_loads_backup
      run_once: true

- name: Check the hosts outside --limit  # noqa: run-once[task] - the plays use the linear strategy
  run_once: true
  block:
    - name: Ask them
      ansible.builtin.import_tasks: ask_left_out.yml
      vars:
        sf_asked_hosts: "{{ sf_daemon_hosts }}"

    # A daemon of the earlier release that has missed the upgrade would work on the ledger while that is loaded.
    - name: Require that they are down, or on the earlier release already
      ansible.builtin.assert:
        that: sf_running == []
        fail_msg: >-
          this rollback switches all hosts at once; nothing was changed.
          Let --limit include {{ sf_running | join(', ') }}
        quiet: true
      vars:
        sf_running: >-
          {{ sf_left_out.results | default([]) | sf_histories_of_loop
          | sf_running_hosts(unless_on=none if sf_loads_backup else sf_plan.release) }}
