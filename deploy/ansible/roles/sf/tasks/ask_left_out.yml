---
# sf_asked_hosts names the hosts to ask. One that is down gives no answer, and that is no failure.
- name: Read the history of hosts outside --limit
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['history'] }}"
  delegate_to: "{{ item }}"
  loop: "{{ sf_asked_hosts | reject('in', ansible_play_hosts_all) }}"
  # With run_once, an unreachable host would end the run. The tasks that run once use this host's answers.
  run_once: false
  when: inventory_hostname == ansible_play_hosts[0]
  register: sf_left_out
  ignore_unreachable: true
  any_errors_fatal: false  # it would override ignore_unreachable
  changed_when: false
  check_mode: false
