---
# On the first control host. These commands exit with 1 if they have findings, which must not hold up the other guests.

- name: Record the snapshots that the store has, and the guests that have survived
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', 'rebuild-ledger'] }}"
  register: sf_rebuild_recorded
  changed_when: true
  failed_when: sf_rebuild_recorded.rc not in [0, 1] or sf_rebuild_recorded.stdout == ''

- name: List the nodes
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'node', 'list'] }}"
  register: sf_rebuild_nodes
  changed_when: false

# The next task then finds other nodes for their guests.
- name: Remove the nodes that were not replaced
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['node', 'remove', item, '--lost', '--yes'] }}"
  loop: >-
    {{ (sf_rebuild_nodes.stdout | from_json)['items'] | selectattr('state', 'eq', 'missing') | map(attribute='name')
    | reject('in', sf_replaced.split()) }}
  vars:
    sf_replaced: >-
      {% for host in query('ansible.builtin.inventory_hostnames', 'hypervisors:network_nodes:database_nodes') %}
      {{ hostvars[host].sf_node_name | default(host) }} {% endfor %}
  register: sf_rebuild_removed
  changed_when: true
  failed_when: false

- name: Wait until fleet has tried to put those nodes on Ceph's blocklist
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'node', 'blocks'] }}"
  register: sf_rebuild_blocks
  changed_when: false
  until: >-
    sf_rebuild_blocks.rc == 0 and (sf_rebuild_blocks.stdout | from_json)['items'] | selectattr('state', 'eq', 'pending')
    | rejectattr('reason') | list == []
  retries: 60
  delay: 3

# As when a new host has the address, or Ceph is new. The guests would wait for good, although the old hosts are off.
- name: Give up the blocks that cannot be made
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['node', 'unblock', item, '--fenced'] }}"
  loop: >-
    {{ (sf_rebuild_blocks.stdout | from_json)['items'] | selectattr('removed') | selectattr('state', 'eq', 'pending')
    | map(attribute='name') }}
  changed_when: true

- name: Bring the guests back from their snapshots, which can take hours
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', 'restore-guests', '--yes'] }}"
  register: sf_rebuild_guests
  changed_when: true
  failed_when: sf_rebuild_guests.rc not in [0, 1] or sf_rebuild_guests.stdout == ''

- name: Read what AUTO_EVACUATE was
  ansible.builtin.slurp:
    src: "{{ sf_rebuild_loaded_file }}"
  register: sf_rebuild_saved

- name: Give AUTO_EVACUATE its value again
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl'] + (['set-config'] + sf_saved if sf_saved[1] else ['unset-config', sf_saved[0]]) }}"
  vars:
    sf_saved: "{{ (sf_rebuild_saved.content | b64decode | trim).split('=') }}"
  changed_when: true

# The first host comes last, because its folder lets the playbook run again.
- name: Mark the rebuild as finished, which resumes the off-site copy
  ansible.builtin.file:
    path: "{{ sf_rebuild_folder }}"
    state: absent
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | reverse }}"

- name: Show the guests, and what remains to do
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'rebuild_remains.j2') }}"

- name: Require all guests
  ansible.builtin.assert:
    that: sf_rebuild_guests.rc == 0
    fail_msg: >-
      the fleet is rebuilt, but some guests are not back; see above. After each remedy, run
      `fleet ctl restore-guests --yes` on {{ inventory_hostname }}, not this playbook
    quiet: true
