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

# Debian 13 includes a folder, and has deprecated the one local file that Debian 12 includes.
- name: Find out whether libvirt's AppArmor profile includes a folder of rules
  ansible.builtin.command:
    argv: [grep, -Eqs, '^\s*#?include .*<abstractions/libvirt-qemu\.d>', /etc/apparmor.d/abstractions/libvirt-qemu]
  register: sf_apparmor_folder
  check_mode: false
  changed_when: false
  failed_when: false

# libvirt adds no rule for this socket. It reloads a guest's profile, and with it this file, when a snapshot begins.
# Its profile also lacks the CPUs of a cell, which QEMU reads to fill huge pages, and the mounts of sf-hardware.
# librbd reads OpenSSL's configuration, and so does swtpm, which runs under its guest's profile.
- name: Let AppArmor allow each guest its own socket and huge pages
  ansible.builtin.blockinfile:
    path: >-
      /etc/apparmor.d/{{ 'abstractions/libvirt-qemu.d/fleet' if sf_apparmor_folder.rc == 0
      else 'local/abstractions/libvirt-qemu' }}
    # A rule that does not parse would keep every guest from starting. "?" matches any character.
    block: |
      "{{ sf_snapshot_sockets.stdout | regex_replace('[^A-Za-z0-9_./-]', '?') }}/@{profile_name}" rw,
      /sys/devices/system/node/node[0-9]*/cpumap r,
      owner /dev/hugepages{2M,1G}/libvirt/qemu/** rw,
      #include <abstractions/openssl>
    marker: "# {mark} fleet"
    create: true
    mode: "0644"

- name: Look for the deprecated file
  ansible.builtin.stat:
    path: /etc/apparmor.d/local/abstractions/libvirt-qemu
  register: sf_apparmor_local_file

# The file stays, because it may hold the operator's rules. libvirt's package deletes an empty one.
- name: Remove fleet's rule from the deprecated file
  ansible.builtin.blockinfile:
    path: /etc/apparmor.d/local/abstractions/libvirt-qemu
    marker: "# {mark} fleet"
    state: absent
  when: sf_apparmor_folder.rc == 0 and sf_apparmor_local_file.stat.exists
