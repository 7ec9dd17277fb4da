---
# Before any daemon is started: they wait for the tables and never make them themselves.
- name: Bring the database to the schema of the installed wheel
  ansible.builtin.command:
    # As the daemons' user, which a database file has to belong to.
    argv: [runuser, -u, sf, --, /opt/sf/venv/bin/fleet, --json, ctl, migrate-db, --config, /etc/sf/config]
    chdir: /
  register: sf_api_schema
  changed_when: (sf_api_schema.stdout | from_json).before != (sf_api_schema.stdout | from_json).after
  when: sf_manage_services | bool and not ansible_check_mode

- name: Apply the cluster-wide settings
  ansible.builtin.include_tasks: setting.yml
  loop: "{{ sf_cluster_config | dict2items }}"
  when: sf_manage_services | bool and not ansible_check_mode

- name: Install and start sf-api
  ansible.builtin.include_role:
    name: sf
    tasks_from: unit
  vars:
    sf_unit: sf-api
