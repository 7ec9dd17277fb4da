---
# sf_formats has the ledger formats of this host's release, and of the one that it is about to get.

# compat(0.2.0): releases before r0019 lack the command.
- name: Require that the earlier release has every feature in use
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['check-rollback', sf_formats[1]] }}"
    chdir: /
  delegate_to: "{{ inventory_hostname if inventory_hostname in groups.control else groups.control[0] }}"
  when: sf_formats[1] != '' and sf_formats[0] > sf_formats[1] and sf_formats[0] >= 'r0019'
  changed_when: false
  check_mode: false

# compat(0.2.0): its reconciler does not start with such a file, which a rollback keeps.
- name: Require that `fallbacks` are removed from /etc/sf/fence.json on each control host
  ansible.builtin.command:
    argv: [grep, -qs, '"fallbacks":', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0022'
  register: sf_fallbacks
  failed_when: sf_fallbacks.rc == 0
  changed_when: false
  check_mode: false

# compat(0.3.0): its reconciler does not start with `runs` in the file.
- name: Require that site.yml has run without sf_fence_control_hosts
  ansible.builtin.command:
    argv: [grep, -qs, '"runs":', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0026'
  register: sf_control_entries
  failed_when: sf_control_entries.rc == 0
  changed_when: false
  check_mode: false

# compat(0.3.0): it passes a list to the agent, which may switch only the first plug and report the host as off.
- name: Require that no device in /etc/sf/fence.json has a list of plugs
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
- name: Require that site.yml has run without the fence level `ceph`
  ansible.builtin.command:
    argv: [grep, -qs, '"agent": "ceph"', /etc/sf/fence.json]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0026'
  register: sf_ceph_levels
  failed_when: sf_ceph_levels.rc == 0
  changed_when: false
  check_mode: false

# compat(0.4.0): it would never call the URL. `check-rollback` cannot see this secret of the reconciler.
- name: Require that site.yml has run without sf_notify_heartbeat_url
  ansible.builtin.command:
    argv: [grep, -qs, ^FLEET_NOTIFY_HEARTBEAT_URL=, /etc/sf/secrets/sf-reconciler]
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | intersect(ansible_play_hosts) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0033'
  register: sf_heartbeats
  failed_when: sf_heartbeats.rc == 0
  changed_when: false
  check_mode: false

# compat(0.4.0): its reconciler would not look for the commits that a start by vote has lost.
- name: Require that site.yml has run without sf_galera_start_without_one
  ansible.builtin.command:
    argv: [test, -s, /var/lib/sf-galera/voters]
  delegate_to: "{{ item }}"
  loop: "{{ groups.get('mariadb', []) }}"
  when: sf_formats[1] != '' and sf_formats[1] < 'r0033'
  ignore_unreachable: true  # each member has the record
  register: sf_voters
  failed_when: sf_voters.rc == 0
  changed_when: false
  check_mode: false
