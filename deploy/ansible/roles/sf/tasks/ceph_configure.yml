---
# These files outlive a rollback and the removal of a pool, because a guest's definition may still need them.

# libvirt's AppArmor profile lets QEMU read /etc/ceph/*.conf.
- name: Write Ceph's configuration
  ansible.builtin.copy:
    content: "{{ sf_ceph_conf | sf_ceph_client_conf }}"
    dest: "{{ sf_ceph_config_file }}"
    owner: root
    group: root
    mode: "0644"

# As for the fence file, only the reconciler's unit has this group.
- name: Make the group that may read the key of the blocklist
  ansible.builtin.group:
    name: sf-fence
    system: true
  when: sf_blocks_in_ceph

- name: Make the folder of the node's key
  ansible.builtin.file:
    path: /etc/sf/ceph
    state: directory
    owner: root
    group: sf
    mode: "0750"
  when: sf_ceph_pools != []

- name: Record the fleet's id, so that later runs refuse another
  ansible.builtin.copy:
    content: "{{ sf_ceph_fleet_id }}\n"
    dest: /etc/sf/ceph.id
    owner: root
    group: root
    mode: "0644"

- name: Write Ceph's keys
  ansible.builtin.copy:
    content: "{{ sf_ceph_accounts[item].key }}"
    dest: "{{ sf_ceph_accounts[item].key_file }}"
    owner: root
    group: "{{ sf_ceph_accounts[item].group }}"
    mode: "0640"
  loop: "{{ sf_ceph_account_names }}"
  diff: false
  no_log: true

- name: Give libvirt the node's key
  ansible.builtin.command:
    argv: [sh, -s, "{{ sf_ceph_key_file }}"]
    stdin: "{{ lookup('ansible.builtin.file', 'set-ceph-secret.sh') }}"
  environment:
    LIBVIRT_DEFAULT_URI: "{{ sf_libvirt_uri | default('qemu:///system', true) }}"
  when: sf_ceph_pools != [] and sf_manage_services | bool and sf_node_backend | default('libvirt') == 'libvirt'
  register: sf_ceph_secret
  changed_when: sf_ceph_secret.stdout != ''
