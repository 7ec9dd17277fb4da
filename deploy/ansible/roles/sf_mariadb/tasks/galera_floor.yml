---
# Three tasks, because each must have ended on all members before the next begins: a member may vote only while
# every other member has the floor.
- name: End the votes under another list of members
  ansible.builtin.command:
    argv: "{{ [sf_galera_tool, 'view', '--drop-voters'] + sf_galera_voters }}"
  register: sf_galera_floor
  changed_when: sf_galera_floor.stdout != ''

- name: Set how many members must be present to serve
  ansible.builtin.command:
    argv: "{{ [sf_galera_tool, 'view', '--set-floor'] + sf_galera_voters }}"
  register: sf_galera_floor
  changed_when: sf_galera_floor.stdout != ''

- name: Let a majority vote for a start without the rest
  ansible.builtin.command:
    argv: "{{ [sf_galera_tool, 'view', '--set-voters'] + sf_galera_voters }}"
  register: sf_galera_floor
  changed_when: sf_galera_floor.stdout != ''
  when: sf_galera_voters != []
