---
# A release is known by its newest schema revision. compat(0.2.0): those before r0019 lack the command.

- name: Find the ledger formats of both releases
  ansible.builtin.find:
    paths: /opt/sf/venvs/{{ item }}/lib
    patterns: r[0-9][0-9][0-9][0-9]_*.py
    recurse: true
  loop: ["{{ (sf_history.stdout | from_json).release }}", "{{ (sf_history.stdout | from_json).earlier }}"]
  register: sf_revisions

- name: Require that the earlier release has every feature in use
  vars:
    sf_formats: "{{ sf_revisions.results | map(attribute='files') | map('sf_ledger_format') }}"
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['check-rollback', sf_formats[1]] }}"
    chdir: /
  delegate_to: "{{ inventory_hostname if inventory_hostname in groups.control else groups.control[0] }}"
  when: sf_formats[1] != '' and sf_formats[0] > sf_formats[1] and sf_formats[0] >= 'r0019'
  changed_when: false
  check_mode: false
