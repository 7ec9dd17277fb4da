---
- name: Look for a Python that can make virtual environments
  ansible.builtin.command:
    argv: [python3, -c, "import ensurepip, venv"]
  register: sf_venv_module
  changed_when: false
  failed_when: false
  check_mode: false

- name: Install the venv module
  ansible.builtin.package:
    name: "{{ sf_venv_packages }}"
  when: sf_venv_module.rc != 0

- name: Make the group of the daemons
  ansible.builtin.group:
    name: sf
    system: true

- name: Make the user of the daemons
  ansible.builtin.user:
    name: sf
    group: sf
    groups: "{{ sf_user_groups }}"
    append: true
    system: true
    home: /var/lib/sf
    create_home: false
    shell: /usr/sbin/nologin

- name: Make the directories
  ansible.builtin.file:
    path: "{{ item.path }}"
    state: directory
    owner: "{{ item.owner | default('root') }}"
    group: "{{ item.group | default('root') }}"
    mode: "{{ item.mode }}"
  loop:
    # The configuration holds the database's password.
    - {path: /etc/sf, group: sf, mode: "0750"}
    - {path: /etc/sf/deployed, mode: "0755"}
    # The code is root's: a daemon cannot change what it runs.
    - {path: /opt/sf, mode: "0755"}
    - {path: /opt/sf/venvs, mode: "0755"}
    - {path: /opt/sf/wheels, mode: "0755"}
    - {path: /var/lib/sf, owner: sf, group: sf, mode: "0750"}
    - {path: "{{ sf_instances_path }}", owner: sf, group: sf, mode: "0750"}
    - {path: "{{ sf_blobs_path }}", owner: sf, group: sf, mode: "0750"}
  loop_control:
    label: "{{ item.path }}"

- name: Install the wheel
  ansible.builtin.import_tasks: wheel.yml

- name: Write the GPU inventory
  ansible.builtin.copy:
    content: "{{ sf_gpu_inventory | to_nice_json }}\n"
    dest: /etc/sf/gpus.json
    owner: root
    group: sf
    mode: "0640"
    # The daemon reloads this file, so validate it before it is in place.
    validate: "{{ sf_gpu_validator if sf_validate_config | bool else omit }}"
  when: sf_gpu_inventory | length > 0
  vars:
    sf_gpu_validator: >-
      env FLEET_GPU_INVENTORY_FILE=%s FLEET_NODE_BACKEND=simulated FLEET_DATABASE_URL=sqlite:////nowhere
      /opt/sf/venv/bin/sf-resources --config /dev/null --check

- name: Write the configuration
  ansible.builtin.template:
    src: config.j2
    dest: /etc/sf/config
    owner: root
    group: sf
    mode: "0640"
    # The wheel just installed validates the new file while the old one is still in place.
    validate: "{{ '/opt/sf/venv/bin/' ~ sf_validator ~ ' --config %s --check' if sf_validate_config | bool else omit }}"
  # It holds secrets.
  diff: false
  register: sf_config
  vars:
    # The daemon of this host that reads the most keys.
    sf_validator: "{{ 'sf-api' if inventory_hostname in groups.get('control', []) else 'sf-resources' }}"

- name: Install the target
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../../systemd/sf.target"
    dest: /etc/systemd/system/sf.target
    owner: root
    group: root
    mode: "0644"

- name: Start the target with the machine
  ansible.builtin.systemd_service:
    name: sf.target
    enabled: true
    daemon_reload: "{{ sf_manage_services | bool }}"
