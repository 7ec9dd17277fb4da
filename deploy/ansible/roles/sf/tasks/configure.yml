---
- name: Set up huge pages and devices
  ansible.builtin.include_tasks: hardware.yml
  when: sf_needs_setup

- name: Write the GPU inventory
  ansible.builtin.copy:
    content: "{{ sf_gpu_inventory | to_nice_json }}\n"
    dest: /etc/sf/gpus.json
    owner: root
    group: sf
    mode: "0640"
    # The daemon reloads this file, so validate it before it is in place.
    validate: "{{ sf_validator if sf_validate_config | bool else omit }}"
  when: sf_gpu_inventory | length > 0
  vars:
    sf_validator: >-
      env FLEET_GPU_INVENTORY_FILE=%s FLEET_NODE_BACKEND=simulated FLEET_DATABASE_URL=sqlite:////nowhere
      /opt/sf/venvs/{{ sf_venv }}/bin/sf-resources --config /dev/null --check

- name: Write the secrets
  ansible.builtin.import_tasks: secrets.yml

- name: Set up fencing
  ansible.builtin.include_tasks: fence.yml
  when: "'control' in group_names and (sf_fence_file != '' or '/etc/sf/fence.json' in sf_found.stdout_lines)"

- name: Set up notifications
  ansible.builtin.include_tasks: notify.yml
  when: "'control' in group_names and (sf_notify | length > 0 or '/etc/sf/notify' in sf_found.stdout_lines)"

- name: Connect to Ceph
  ansible.builtin.include_tasks: ceph_configure.yml
  when: sf_has_ceph

- name: Write the configuration
  ansible.builtin.template:
    src: config.j2
    dest: /etc/sf/config
    owner: root
    group: sf
    mode: "0640"
    validate: "{{ sf_validator if sf_validate_config | bool else omit }}"
  diff: "{{ ansible_diff_mode and 'secret-in-config' not in sf_found.stdout_lines }}"
  vars:
    sf_validator: /opt/sf/sf-deploy validate {{ sf_venv }} {{ sf_daemons[0] }} %s

- name: Write the administrator's environment
  ansible.builtin.template:
    src: admin.sh.j2
    dest: /etc/sf/admin.sh
    owner: root
    group: root
    mode: "0644"
  when: "'control' in group_names"
