---
# Each wheel gets a virtual environment of its own, so running daemons keep their files and a rollback needs no
# download. Nothing here affects the running release.

- name: Install the venv module
  ansible.builtin.package:
    name: "{{ sf_venv_packages }}"
    update_cache: true
  # An empty machine has no package lists for --check to read.
  when: "'venv' not in sf_found.stdout_lines and not ansible_check_mode"

- name: Install Ceph's client, and try the keys
  ansible.builtin.include_tasks: ceph_install.yml
  when: sf_has_ceph

- name: Install xterm.js
  ansible.builtin.import_tasks: xterm.yml
  when:
    - "'control' in group_names and sf_install_xterm | bool"
    - "'xterm' not in sf_found.stdout_lines and not ansible_check_mode"

- name: Get noVNC
  ansible.builtin.import_tasks: novnc.yml
  when: "'control' in group_names and sf_install_novnc | bool and not ansible_check_mode"

# A new id would lock the running daemons out of their files.
- name: Keep the ids of an existing user
  when: sf_user_id is defined
  block:
    - name: Look up the daemons' user
      ansible.builtin.getent:
        database: passwd
        key: sf
        fail_key: false

    - name: Require that it has sf_user_id already
      ansible.builtin.assert:
        that: sf_account is none or sf_account[1:3] | map('int') | unique == [sf_user_id | int]
        fail_msg: >-
          sf has other ids than sf_user_id on {{ inventory_hostname }};
          see "The same id on all hosts" in docs/operator/rollout.md
        quiet: true
      vars:
        sf_account: "{{ ansible_facts.getent_passwd.sf }}"

- name: Make the group of the daemons
  ansible.builtin.group:
    name: sf
    gid: "{{ sf_user_id | int if sf_user_id is defined else omit }}"
    system: true

- name: Make the user of the daemons
  ansible.builtin.user:
    name: sf
    uid: "{{ sf_user_id | int if sf_user_id is defined else omit }}"
    group: sf
    groups: >-
      {{ [sf_user_groups, sf_libvirt_groups if sf_has_libvirt and not ansible_check_mode else []]
      | flatten | join(',') }}
    append: true
    system: true
    home: /var/lib/sf
    create_home: false
    shell: /usr/sbin/nologin
  vars:
    # On shared storage, the worker opens guests' files to QEMU's group, so that libvirt need not change their owner.
    sf_libvirt_groups: "{{ ['libvirt', 'libvirt-qemu'] if sf_shares_storage else ['libvirt'] }}"

# The next task would give missing parents the mode of the folder itself.
- name: Make the parents of the instance and blob paths
  ansible.builtin.command:
    argv: [install, -d, "{{ item }}"]
    creates: "{{ item }}"
  loop: "{{ [sf_instances_path, sf_blobs_path] | map('dirname') | difference(['/var/lib/sf']) }}"

- name: Make the directories
  ansible.builtin.file:
    path: "{{ item.path }}"
    state: directory
    owner: "{{ item.owner | default('root') }}"
    group: "{{ item.group | default('root') }}"
    mode: "{{ item.mode }}"
  loop:
    - {path: /etc/sf, mode: "0755"}
    - {path: /etc/sf/secrets, mode: "0700"}
    - {path: "{{ sf_wheel_dir }}", mode: "0755"}
    - {path: /var/lib/sf, owner: sf, group: sf, mode: "0751"}
    - "{{ sf_disk_access | combine({'path': sf_instances_path}) }}"
    - "{{ sf_disk_access | combine({'path': sf_blobs_path}) }}"
  loop_control:
    label: "{{ item.path }}"
  vars:
    sf_disk_access:
      owner: sf
      group: "{{ 'libvirt-qemu' if sf_has_libvirt else 'sf' }}"
      mode: "{{ '0710' if sf_has_libvirt else '0750' }}"

- name: Make the store of snapshots
  when: "'control' in group_names"
  block:
    - name: Make the parent of the store
      ansible.builtin.command:
        argv: [install, -d, "{{ sf_snapshots_path | dirname }}"]
        creates: "{{ sf_snapshots_path | dirname }}"
      when: sf_snapshots_path | dirname != '/var/lib/sf'

    - name: Look for the markers that each API leaves in the store
      ansible.builtin.stat:
        path: "{{ sf_snapshots_path }}/hosts"
      register: sf_store_marks
      failed_when: false  # NFS may not let root in

    # The next task would take a shared store away from the other control hosts.
    - name: Require that the store is not another user's
      ansible.builtin.assert:
        that: sf_store_marks.stat.pw_name | default('') in ['sf', 'root']
        fail_msg: >-
          {{ sf_snapshots_path }} is used by the id {{ sf_store_marks.stat.uid }}, which is not that of sf on
          {{ inventory_hostname }}; see "The same id on all hosts" in docs/operator/rollout.md
        quiet: true
      when: sf_store_marks.stat.exists | default(false)

    - name: Give the store to the daemons' user
      ansible.builtin.file:
        path: "{{ sf_snapshots_path }}"
        state: directory
        owner: sf
        group: sf
        mode: "0700"

- name: Prepare for snapshots
  ansible.builtin.import_tasks: snapshot_sockets.yml
  when: sf_has_libvirt

- name: Prepare for the check of locks on shared storage
  ansible.builtin.import_tasks: open_disks.yml
  when: sf_has_libvirt and sf_shares_storage

# The daemons count the security updates in apt's lists, which Debian does not refresh by default.
- name: Let apt's own timer refresh the package lists daily
  ansible.builtin.copy:
    content: |
      // Written by fleet's rollout. It installs nothing. A file with a later name overrides it.
      APT::Periodic::Update-Package-Lists "1";
    dest: /etc/apt/apt.conf.d/10sf-refresh-lists
    owner: root
    group: root
    mode: "0644"
  when: ansible_facts.pkg_mgr | default('apt') == 'apt'

- name: Clean up after libvirt
  ansible.builtin.import_tasks: tidy_libvirt.yml
  when: sf_has_libvirt

- name: Copy the wheel and its installer
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: "{{ item.folder }}/{{ item.name }}"
    owner: root
    group: root
    mode: "{{ item.mode | default('0644') }}"
  loop:
    - {src: sf-deploy, folder: /opt/sf, name: sf-deploy, mode: "0755"}
    - {src: "{{ sf_fleet_wheel | realpath }}", folder: "{{ sf_wheel_dir }}", name: "{{ sf_fleet_wheel | basename }}"}
  loop_control:
    label: "{{ item.name }}"
  diff: false

- name: Copy the wheels of the extra packages
  ansible.builtin.copy:
    src: "{{ item | realpath }}"
    dest: "{{ sf_wheel_dir }}/{{ item | basename }}"
    owner: root
    group: root
    mode: "0644"
  loop: "{{ sf_extra_packages | select('search', '[.]whl$') }}"
  diff: false

- name: Install the wheel and its pinned dependencies
  ansible.builtin.command:
    argv: >-
      {{ ['/opt/sf/sf-deploy', 'install', sf_venv] + ([sf_fleet_wheel] + sf_extra_packages) | map('basename') }}
    stdin: "{{ lookup('ansible.builtin.file', sf_fleet_requirements | realpath) if sf_fleet_requirements else ' ' }}"
    creates: /opt/sf/venvs/{{ sf_venv }}/installed
  environment: "{{ {'PIP_NO_INDEX': '1', 'PIP_FIND_LINKS': sf_fleet_find_links} if sf_fleet_find_links else {} }}"

- name: Keep what undoes an upgrade
  ansible.builtin.command: /opt/sf/sf-deploy note-upgrade {{ sf_venv }}
  register: sf_noted
  changed_when: sf_noted.stdout != ''
  when: "'/etc/sf/config' in sf_found.stdout_lines and not ansible_check_mode"

# The kernel does not count the pages of stopped guests. Without an answer, the check refuses only to lower a number.
- name: Ask the ledger for the huge pages that instances hold
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'node', 'show', sf_node_name] }}"
  delegate_to: "{{ sf_control_host }}"
  register: sf_ledger_node
  when:
    - "'hypervisors' in group_names and sf_manage_services | bool and sf_control_host != 'none'"
    - sf_needs_setup and '/etc/sf/config' in sf_found.stdout_lines
  changed_when: false
  failed_when: false
  check_mode: false

- name: Check the dedicated CPUs, huge pages and devices against the host
  ansible.builtin.command:
    cmd: "{{ sf_host_setup }} check"
    stdin: "{{ sf_hardware_values | combine({'node': sf_ledger_node | sf_shown_node}) | to_json }}"
    # With --check, a new release is not installed.
    removes: /opt/sf/venvs/{{ sf_venv }}/installed
  when:
    - "'hypervisors' in group_names and sf_manage_services | bool"
    - sf_needs_setup or sf_node_dedicated_cpus | string != ''
  changed_when: false
  check_mode: false
