---
# On the first control host. Its only change is to install restic there.

- name: Require a repository, and the whole inventory
  ansible.builtin.assert:
    that: sf_offsite_repository != '' and ansible_limit is not defined and not ansible_check_mode
    fail_msg: >-
      set sf_offsite_repository as in the lost fleet. --limit and --check are not supported; remove a host that is not
      replaced from the inventory
    quiet: true

- name: Require the id of the RBD images
  ansible.builtin.assert:
    that: not sf_has_ceph or sf_ceph_fleet_id != ''
    fail_msg: >-
      {{ sf_ceph_id_file }} is missing, so fleet would not find the disks that have survived in Ceph; restore it.
      If Ceph is lost too, write any id into it, such as f0123456789ab
    quiet: true

- name: Look for an unfinished rebuild
  ansible.builtin.stat:
    path: "{{ sf_rebuild_folder }}"
  register: sf_rebuild_begun

- name: Look for a fleet on the hosts
  ansible.builtin.command: test -e /etc/sf/secrets/ctl -o -e /etc/mysql/fleet-backup.cnf
  delegate_to: "{{ item }}"
  loop: "{{ groups.control | union(groups.get('mariadb', [])) }}"
  register: sf_rebuild_installed
  changed_when: false
  failed_when: false

- name: Require empty hosts
  ansible.builtin.assert:
    that: sf_installed == [] or sf_rebuild_begun.stat.exists or sf_rebuild_replace_ledger | bool
    fail_msg: >-
      nothing was changed, because fleet is installed on {{ sf_installed | sort | join(', ') }}. While guests run, use
      restore.yml. To replace the ledger there with that of the repository, add -e sf_rebuild_replace_ledger=true
    quiet: true
  vars:
    sf_installed: "{{ sf_rebuild_installed.results | selectattr('rc', 'eq', 0) | map(attribute='item') }}"

- name: Install restic
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: "{{ sf_offsite_packages }}"

- name: Make a temporary folder
  ansible.builtin.tempfile:
    state: directory
  register: sf_rebuild_temporary
  changed_when: false

- name: Open the repository
  block:
    - name: Copy the wheel
      ansible.builtin.copy:
        src: "{{ sf_fleet_wheel | realpath }}"
        dest: "{{ sf_rebuild_temporary.path }}/fleet.whl"
        mode: "0600"
      changed_when: false
      diff: false

    - name: Find the set
      ansible.builtin.command:
        argv:
          - python3
          - -ISc
          - "{{ lookup('ansible.builtin.file', 'find_set.py') }}"
          - "{{ sf_rebuild_temporary.path }}/fleet.whl"
        stdin: "{{ {'variables': sf_offsite_variables, 'name': sf_rebuild_set | string} | to_json }}"
      environment:
        RESTIC_CACHE_DIR: "{{ sf_rebuild_temporary.path }}/cache"
      register: sf_rebuild_found
      changed_when: false
      failed_when: false
      no_log: true
  always:
    - name: Remove the temporary folder
      ansible.builtin.file:
        path: "{{ sf_rebuild_temporary.path }}"
        state: absent
      changed_when: false

# no_log hides the message too, which has no secret.
- name: Require the set
  ansible.builtin.assert:
    that: sf_rebuild_found.rc == 0
    fail_msg: "nothing was changed: {{ sf_rebuild_found.stderr }}"
    quiet: true

- name: Ask whether the old hosts are off
  ansible.builtin.pause:
    prompt: |-
      The repository has:
      {% for text in sf_rebuild_chosen.all %}
      - {{ text }}
      {% endfor %}

      This rebuilds the fleet from {{ sf_rebuild_chosen.text }}, and starts its guests.
      A guest that still runs on an old host would then run twice, with the same addresses.
      Type yes if all old hosts are off, and stay off
  register: sf_rebuild_confirmation
  when: not sf_rebuild_old_hosts_off | bool

- name: Require the confirmation
  ansible.builtin.assert:
    that: sf_rebuild_old_hosts_off | bool or sf_rebuild_confirmation.user_input == 'yes'
    fail_msg: >-
      nothing was changed. Switch the old hosts off. Then answer yes, or add -e sf_rebuild_old_hosts_off=true
    quiet: true
