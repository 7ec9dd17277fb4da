---
# Changes nothing. In an upgrade, it puts the hosts of the run into the group sf_switching.

- name: Read the hosts' releases
  ansible.builtin.import_tasks: history.yml

- name: Compare them with the wheel  # noqa: run-once[task] - the plays use the linear strategy
  run_once: true
  vars:
    sf_histories: "{{ hostvars | sf_histories_of_run(ansible_play_hosts) }}"
    sf_wheel_release: "{{ sf_fleet_wheel | sf_wheel_release }}"
    sf_others: "{{ sf_left_out.results | default([]) | sf_histories_of_loop }}"
  block:
    - name: Require that the wheel is not older than the playbooks or the hosts
      ansible.builtin.assert:
        that: sf_faults == []
        fail_msg: "{{ sf_faults | join('\n') }}"
        quiet: true
      vars:
        sf_faults: "{{ sf_histories | sf_release_faults(sf_wheel_release) }}"

    - name: Ask the other control hosts which release serves
      ansible.builtin.import_tasks: ask_left_out.yml
      vars:
        sf_asked_hosts: "{{ [] if sf_histories | sf_is_serving(sf_wheel_release) else groups.control }}"

    - name: Decide whether this is an upgrade
      ansible.builtin.set_fact:
        sf_is_upgrade: "{{ sf_histories | combine(sf_others) | sf_is_upgrade(groups.control, sf_wheel_release) }}"
        # A control host that joins in this run has no admin key for the backup.
        sf_ledger_host: >-
          {{ sf_histories | dict2items | selectattr('key', 'in', groups.control) | selectattr('value.release')
          | map(attribute='key') | first | default('') }}

    - name: Find the hosts that an upgrade would leave running
      ansible.builtin.import_tasks: ask_left_out.yml
      vars:
        sf_asked_hosts: "{{ sf_daemon_hosts if sf_is_upgrade else [] }}"

    - name: Require that an upgrade leaves out only hosts that are down
      ansible.builtin.assert:
        that: sf_others | sf_running_hosts == [] and sf_ledger_host != ''
        fail_msg: >-
          release {{ sf_wheel_release }} is an upgrade, which switches all hosts at once; nothing was changed.
          Let --limit include {{ sf_others | sf_running_hosts | join(', ') or 'a control host' }}
        quiet: true
      when: sf_is_upgrade

- name: Select the hosts of an upgrade
  ansible.builtin.group_by:
    key: sf_switching
  when: sf_is_upgrade
  changed_when: false
