---
# compat(0.3.0): on Galera, its daemons would write on several members, and break limits and rules.
# sf_next_format is the ledger format of the release that this host is about to run.

- name: Refuse a release that cannot enforce one writer on Galera
  when: sf_next_format != '' and sf_next_format < sf_writer_format
  block:
    # If this fails, the installed release is too old to know, or the run is to repair the connection.
    - name: Ask the installed release about a database of your own
      ansible.builtin.command:
        argv: "{{ sf_ctl + ['check-rollback', sf_next_format] }}"
        chdir: /
      register: sf_obstacles
      changed_when: false
      failed_when: false
      check_mode: false
      when: not groups.get('mariadb') and inventory_hostname == sf_control_host

    - name: Stop if the ledger is on Galera
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} would get a release with ledger format {{ sf_next_format }}, which cannot enforce
          one writer on Galera; see docs/operator/convert-to-galera.md#go-back
      when: sf_has_galera or 'a Galera cluster' in sf_obstacle_rows | map(attribute='feature')
      vars:
        sf_obstacle_rows: "{{ (sf_obstacles.stdout | default('{}', true) | from_json).get('items', []) }}"
