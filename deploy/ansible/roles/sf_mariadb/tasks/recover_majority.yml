---
# A host that is off cannot learn of a forced start. To a majority of such hosts, it looks like a power cut.
- name: Read which members may vote
  ansible.builtin.command:
    argv: "{{ ['cat'] + [sf_galera_records] | product(['floor', 'voters', 'awaited']) | map('join', '/') | list }}"
  register: sf_galera_recorded
  changed_when: false
  failed_when: false  # without sf_galera_start_without_one, some files are absent

- name: Stop if the hosts that are left out could start a second ledger
  ansible.builtin.assert:
    that: sf_galera_rivals == []
    quiet: true
    fail_msg: >-
      nothing was changed. {{ sf_galera_rivals | join(', ') }} are a majority of the members, and would start a second
      ledger if they returned cut off from this host. Bring hosts back until a majority is up. If they are lost for
      good, erase, remove or destroy their system and database disks, and only then add
      -e sf_galera_erased={{ sf_galera_rivals | join(',') }}. See docs/operator/galera.md
  vars:
    sf_galera_lines: >-
      {{ ansible_play_hosts | map('extract', hostvars, ['sf_galera_recorded', 'stdout_lines']) | flatten }}
    # A host that has left the inventory has only its address.
    sf_galera_erased_names: "{{ sf_galera_erased | string | split(',') | map('trim') | select | list }}"
    sf_galera_harmless: >-
      {{ (ansible_play_hosts + sf_galera_erased_names) | select('in', sf_addresses) | map('extract', sf_addresses)
      | map('sf_url_host') | list + sf_galera_erased_names }}
    sf_galera_rivals: "{{ sf_galera_lines | sf_galera_rivals(sf_galera_voters, harmless=sf_galera_harmless) }}"
