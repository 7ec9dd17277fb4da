---
# Every play with `serial` starts with this. Ansible counts an unreachable host as two failures, so it misses that the
# whole batch has failed and starts the next one, even with any_errors_fatal and max_fail_percentage.
- name: Require that the earlier batches finished
  ansible.builtin.assert:
    that: sf_lost | length == 0
    fail_msg: "the run did not finish {{ sf_lost | sort | join(', ') }}, so it leaves {{ inventory_hostname }} as it is"
    quiet: true
  vars:
    sf_lost: "{{ ansible_play_hosts_all | difference(ansible_play_hosts) }}"
