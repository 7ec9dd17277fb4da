---
- name: Check the daemons
  when: sf_manage_services | bool and not ansible_check_mode
  block:
    - name: Check that the daemons stay up
      ansible.builtin.command: >-
        /opt/sf/sf-deploy settle {{ sf_health_seconds | int }} {{ sf_settle_seconds | int }}
        {{ sf_daemons | join(' ') }}
      register: sf_started
      changed_when: false

    - name: Check that the API accepts a login and reads the ledger
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['namespace', 'list'] }}"
      changed_when: false
      when: "'sf-api' in sf_daemons"

    - name: Check that the node is active and has published a sample since its start
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'node', 'show', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_shown
      changed_when: false
      until:
        - sf_shown.rc == 0
        - (sf_shown.stdout | from_json).state == 'active'
        - (sf_shown.stdout | from_json).sample_at > (sf_started.stdout | from_yaml)['sf-resources']
      retries: "{{ sf_health_seconds | int // 3 }}"
      delay: 2
      when: "'sf-resources' in sf_daemons"

    # The question goes through Redis to the worker, which asks libvirt.
    - name: Check that the worker lists its guests
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'ctl', 'audit-domains', '--node', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_asked
      changed_when: false
      failed_when: (sf_asked.stdout | default('{}', true) | from_json).get('unanswered') != {}
      until: sf_asked is not failed
      retries: "{{ sf_health_seconds | int // 5 }}"
      delay: 3
      when: "'sf-worker' in sf_daemons"
