---
# The maintenance has paused after a wave. If this fails, it stays paused, and the next run checks again.

- name: Require a health check
  ansible.builtin.fail:
    msg: >-
      the maintenance has paused for a health check;
      set sf_patch_health_check, or check by hand and use `fleet maintenance resume`, and run patch.yml again
  when: sf_patch_health_check == ''

- name: Run the operator's health check
  ansible.builtin.include_tasks:
    file: "{{ sf_patch_health_check_file }}"
    apply:
      delegate_to: "{{ sf_control_host }}"

- name: Let the next wave begin
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['maintenance', 'resume'] }}"
  delegate_to: "{{ sf_control_host }}"
  changed_when: true
