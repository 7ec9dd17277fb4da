---
# Galera reads no revocation list. So once a member has left or was reinstalled, its authority is replaced, in the
# phases of rotate-secrets.yml. The revocation counts until the last phase, so the next run repeats an interrupted one.

- name: Look for certificates of former Galera members
  hosts: mariadb
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  roles: [sf_defaults]
  tasks:
    - name: Compare the members with the certificates
      when: sf_has_galera and not ansible_check_mode
      vars:
        sf_former_members: "{{ (sf_tls_kept.stdout | from_json).revoked_hosts }}"
        # Each phase would erase the member of sf_mariadb_rebuild again.
        sf_can_close: "{{ groups.mariadb is subset(ansible_play_hosts) and sf_mariadb_rebuild | default('') == '' }}"
      block:
        - name: Revoke those of former members
          ansible.builtin.include_role:
            name: sf_tls
            tasks_from: revoke
          vars:
            sf_tls_for: {authority: galera-ca, members: mariadb}

        - name: Select the members for a new authority
          ansible.builtin.group_by:
            key: sf_closing_galera
          when: sf_former_members != [] and sf_can_close
          changed_when: false

        - name: Say that this needs all members
          ansible.builtin.debug:
            msg: >-
              warning: the old disk of {{ sf_former_members | join(', ') }} can join Galera until site.yml has run
              on all members, without sf_mariadb_rebuild
          when: sf_former_members != [] and not sf_can_close

- name: Let the members trust a new authority
  hosts: sf_closing_galera
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  vars:
    sf_tls_rotation: trust
  roles: [sf_defaults, sf_mariadb]

- name: Give the members certificates of the new authority
  hosts: sf_closing_galera
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  vars:
    sf_tls_rotation: issue
  roles: [sf_defaults, sf_mariadb]

- name: Remove the old authority from the members
  hosts: sf_closing_galera
  gather_facts: false
  any_errors_fatal: true
  max_fail_percentage: 0
  vars:
    sf_tls_rotation: finish
  roles: [sf_defaults, sf_mariadb]
