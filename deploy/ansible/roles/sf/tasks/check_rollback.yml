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

# compat(0.2.0): its reconciler does not start with such a file, which a rollback keeps.
- name: Require that `fallbacks` are removed from /etc/sf/fence.json on each control host
  vars:
    sf_earlier_format: "{{ sf_revisions.results[1].files | sf_ledger_format }}"
  ansible.builtin.command:
    argv: [grep, -qs, '"fallbacks":', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_earlier_format != '' and sf_earlier_format < 'r0022'
  register: sf_fallbacks
  failed_when: sf_fallbacks.rc == 0
  changed_when: false
  check_mode: false

# compat(0.3.0): its reconciler does not start with `runs` in the file.
- name: Require that site.yml has run without sf_fence_control_hosts
  vars:
    sf_earlier_format: "{{ sf_revisions.results[1].files | sf_ledger_format }}"
  ansible.builtin.command:
    argv: [grep, -qs, '"runs":', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_earlier_format != '' and sf_earlier_format < 'r0026'
  register: sf_control_entries
  failed_when: sf_control_entries.rc == 0
  changed_when: false
  check_mode: false

# compat(0.3.0): it passes a list to the agent, which may switch only the first plug and report the host as off.
- name: Require that no device in /etc/sf/fence.json has a list of plugs
  vars:
    sf_formats: "{{ sf_revisions.results | map(attribute='files') | map('sf_ledger_format') }}"
  ansible.builtin.command:
    argv: [grep, -Eqs, '"(plug|port)": "[^"]*,|"plug.separator":', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0023' and sf_formats[0] >= 'r0023'
  register: sf_plug_lists
  failed_when: sf_plug_lists.rc == 0
  changed_when: false
  check_mode: false

# compat(0.3.0): it would run Ceph's own program as a fence agent.
- name: Require that the level `ceph` is removed from /etc/sf/fence.json on each control host
  vars:
    sf_formats: "{{ sf_revisions.results | map(attribute='files') | map('sf_ledger_format') }}"
  ansible.builtin.command:
    argv: [grep, -qs, '"agent": "ceph"', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0026'
  register: sf_ceph_levels
  failed_when: sf_ceph_levels.rc == 0
  changed_when: false
  check_mode: false
