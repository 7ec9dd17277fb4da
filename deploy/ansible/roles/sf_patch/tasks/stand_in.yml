---
# Runs before each step that can stop the host's MariaDB or Redis.

- name: Require that the other servers work
  ansible.builtin.import_tasks: stores.yml
  vars:
    sf_patch_checked_hosts: "{{ sf_patch_store_hosts | difference([inventory_hostname]) }}"

- name: Prepare the Galera cluster
  when: sf_patch_is_member
  block:
    # An interrupted upgrade can leave the server stopped, and only the rest of that upgrade repairs it.
    - name: Ask whether this member runs  # noqa: command-instead-of-module - the module cannot only ask
      ansible.builtin.command: systemctl is-active mariadb
      register: sf_patch_member
      changed_when: false
      failed_when: false

    - name: Require a complete cluster
      ansible.builtin.include_role:
        name: sf_mariadb
        tasks_from: galera_wait
      when: sf_patch_member.rc == 0

    - name: Make another member the writer
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'ctl', 'hand-over-writer', '--from', inventory_hostname] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_patch_writer
      changed_when: >-
        sf_patch_writer.rc == 0
        and (sf_patch_writer.stdout | from_json).before != (sf_patch_writer.stdout | from_json).after
      when: sf_patch_member.rc == 0 and groups.mariadb | length > 1
