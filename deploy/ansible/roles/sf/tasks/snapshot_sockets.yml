---
# For a snapshot, a guest's QEMU serves its disk to the worker on a socket. The socket inherits the folder's group.
- name: Create the folder for the sockets of snapshots
  ansible.builtin.file:
    path: "{{ sf_blobs_path }}/snapshot-sockets"
    state: directory
    owner: libvirt-qemu
    group: sf
    mode: "2770"

- name: Resolve links in its path, as AppArmor does
  ansible.builtin.command:
    argv: [realpath, --canonicalize-missing, "{{ sf_blobs_path }}/snapshot-sockets"]
  register: sf_snapshot_sockets
  check_mode: false
  changed_when: false

# libvirt adds no rule for this socket. It reloads a guest's profile, and with it this file, when a snapshot begins.
- name: Let AppArmor allow each guest its own socket
  ansible.builtin.blockinfile:
    path: /etc/apparmor.d/local/abstractions/libvirt-qemu
    # A rule that does not parse would keep every guest from starting. "?" matches any character.
    block: |
      "{{ sf_snapshot_sockets.stdout | regex_replace('[^A-Za-z0-9_./-]', '?') }}/@{profile_name}" rw,
    marker: "# {mark} fleet"
    create: true
    mode: "0644"
