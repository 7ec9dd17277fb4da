---
# A warning about an overdue switch would otherwise last until the timer's next run. A failure shows in that warning.
- name: Let the timer's service note that the new certificates are loaded  # noqa: command-instead-of-module
  ansible.builtin.command: systemctl start --no-block sf-certificates.service
  changed_when: false
  when: sf_tls_has_timer is defined

# Only the folders that site.yml renews: what remains of a host's former job must not raise an alert.
- name: Read when the host's certificates expire
  ansible.builtin.command:
    argv: >-
      {{ ['sh', '-s'] + (['/etc/sf/tls'] if sf_has_tls else [])
      + (['/etc/pki/libvirt', '/etc/pki/qemu'] if sf_has_libvirt else [])
      + (['/etc/mysql/galera'] if 'mariadb' in group_names and sf_has_galera else []) }}
    stdin: "{{ lookup('ansible.builtin.file', 'expiries.sh') }}"
  register: sf_expiries
  changed_when: false

# A host outside --limit gets null, and keeps its dates.
- name: Record the dates in the ledger  # noqa: run-once[task]
  ansible.builtin.command:
    argv: "{{ sf_ctl + ['record-certificates'] }}"
    chdir: /
    stdin: >-
      {{ dict(sf_fleet_hosts | zip(sf_fleet_hosts | map('extract', hostvars)
      | map(attribute='sf_expiries.stdout', default='') | map('default', 'null', true) | map('from_json'))) | to_json }}
  vars:
    sf_fleet_hosts: >-
      {{ ['control', 'hypervisors', 'network_nodes', 'database_nodes', 'mariadb', 'redis']
      | select('in', groups) | map('extract', groups) | flatten | unique }}
  delegate_to: "{{ sf_control_host }}"
  run_once: true
  changed_when: false
