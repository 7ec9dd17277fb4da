---
# stored(0.3.0): only QEMU can read the disks of its forks, so the worker could not check their locks before a delete.
- name: Let the worker read the disks of its guests
  ansible.builtin.command:
    argv: [timeout, --signal=KILL, "60", sh, -s, /etc/libvirt/qemu]
    stdin: "{{ lookup('ansible.builtin.file', 'open-disks.sh') }}"
  register: sf_opened_disks
  changed_when: sf_opened_disks.stdout != ''
  ignore_errors: true  # a pool that hangs must not hold up a roll-out
