---
- name: Install Ceph's client
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: "{{ sf_ceph_packages + (sf_ceph_node_packages if sf_ceph_pools else []) }}"
  when: sf_packages | length > 0

# librados ignores its own time limits in some states. Its binding exists only for the system's Python.
- name: Try Ceph's configuration and keys
  ansible.builtin.command:
    argv: [timeout, "180", /usr/bin/python3, -c, "{{ lookup('ansible.builtin.file', 'try_ceph.py') }}"]
    stdin: "{{ sf_ceph_accounts[item] | combine(sf_cluster) | to_json }}"
  vars:
    sf_cluster:
      conf: "{{ sf_ceph_conf | sf_ceph_client_conf }}"
      conf_file: "{{ sf_ceph_config_file }}"
      fsid: "{{ sf_ceph_conf | sf_ceph_fsid }}"
  loop: "{{ sf_ceph_account_names }}"
  when: sf_manage_services | bool and not (ansible_check_mode and sf_missing_packages is changed)
  register: sf_ceph_tried
  changed_when: false
  failed_when: false
  check_mode: false
  no_log: true

- name: Require that Ceph accepts them
  ansible.builtin.assert:
    that: sf_failures == []
    fail_msg: >-
      {{ inventory_hostname }}:{% for failure in sf_failures %}
      {{ failure.stdout or failure.stderr_lines[-1:] | join or 'Ceph does not answer' }}.{% endfor %}
    quiet: true
  vars:
    sf_failures: "{{ sf_ceph_tried.results | selectattr('rc', 'defined') | selectattr('rc', 'ne', 0) }}"

# All hosts run this at the same time, and the first link wins.
- name: Generate the id that marks this fleet's RBD images
  ansible.builtin.shell: |
    set -eu
    umask 077
    file={{ sf_ceph_id_file | quote }}
    mkdir -p "${file%/*}"
    draft=$(mktemp "$file.XXXXXX")
    echo "f$(openssl rand -hex 6)" > "$draft"
    ln "$draft" "$file" || test -s "$file"
    rm "$draft"
  when: sf_ceph_fleet_id == ''
  changed_when: true
  delegate_to: localhost
  vars:
    ansible_become: false
