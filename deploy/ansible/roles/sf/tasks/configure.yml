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
      /opt/sf/venvs/{{ sf_release }}/bin/sf-resources --config /dev/null --check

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
  diff: "{{ ansible_diff_mode and not sf_shared_urls and 'secret-in-config' not in sf_found.stdout_lines }}"
  vars:
    sf_validator: /opt/sf/sf-deploy validate {{ sf_release }} {{ sf_daemons[0] }} %s

- name: Write the administrator's environment
  ansible.builtin.template:
    src: admin.sh.j2
    dest: /etc/sf/admin.sh
    owner: root
    group: root
    mode: "0644"
  when: "'control' in group_names"

- name: Use this release from now on
  ansible.builtin.file:
    src: venvs/{{ sf_release }}
    dest: /opt/sf/venv
    state: link
    follow: false
    # With --check the target does not exist yet.
    force: "{{ ansible_check_mode }}"

# A pool that is missing or hangs stays offline, and must not hold up a roll-out. So each use of it has a time limit.
- name: Prepare and mark the storage pools
  ansible.builtin.command:
    argv: >-
      {{ ['/opt/sf/venv/bin/fleet', '--json', 'node', 'mark-pool', item]
      + (['--any-file-system'] if item in [sf_pools_on_any_file_system] | flatten else []) }}
  loop: "{{ sf_pool_names }}"
  register: sf_marked
  changed_when: sf_marked.rc == 0 and (sf_marked.stdout | from_json).changed
  ignore_errors: true
  when: not ansible_check_mode
