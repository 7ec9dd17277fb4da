---
- name: Install the fence agents
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: "{{ sf_fence_packages }}"
  when: sf_has_fencing and sf_fence_packages | length > 0

- name: Install the wrapper that keeps a BMC's password off the command line of ipmitool
  ansible.builtin.copy:
    src: sf-ipmitool
    dest: /usr/local/sbin/sf-ipmitool
    owner: root
    group: root
    mode: "0755"

# All daemons run as the user sf, so a group that only the reconciler's unit has keeps the others out.
- name: Make the group that may read the fence file
  ansible.builtin.group:
    name: sf-fence
    system: true

# Without entries the file stays, empty, because a rollback may bring back a configuration that names it.
- name: Write the fence file
  ansible.builtin.copy:
    content: "{{ hostvars | sf_fence_document(groups, sf_addresses) | to_nice_json }}\n"
    dest: /etc/sf/fence.json
    owner: root
    group: sf-fence
    mode: "0640"
    validate: "{{ sf_validator if sf_validate_config | bool else omit }}"
  diff: false
  vars:
    sf_validator: >-
      env FLEET_FENCE_FILE=%s FLEET_API_URL=http://nowhere FLEET_DATABASE_URL=sqlite:////nowhere
      FLEET_CEPH_BLOCKLIST_KEY_FILE=/nowhere FLEET_CEPH_FLEET_ID=nowhere00
      FLEET_REDIS_URL=unix:///nowhere /opt/sf/venvs/{{ sf_venv }}/bin/sf-reconciler --config /dev/null --check
