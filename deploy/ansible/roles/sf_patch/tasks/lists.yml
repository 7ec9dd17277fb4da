---
# By default, apt only warns of a mirror that is down, and the host would seem to be up to date.
# This command cannot wait for a lock, and only its message tells of one.
- name: Update the package lists
  ansible.builtin.command:
    argv: "{{ sf_patch_apt + ['--error-on=any', 'update'] }}"
  environment:
    LC_ALL: C.UTF-8
  register: sf_patch_updated
  changed_when: false
  until: sf_patch_updated.stderr | default('') is not search('Could not get lock')
  retries: "{{ sf_patch_lock_seconds | int // 5 }}"
  delay: 5
  when: not ansible_check_mode

- name: Simulate the upgrade
  ansible.builtin.command:
    argv: "{{ sf_patch_apt + ['--simulate', sf_patch_upgrade] }}"
  register: sf_patch_simulated
  changed_when: false
  check_mode: false
  # An interrupted upgrade can cause this. The real upgrade repairs that first, and reports any other error.
  failed_when: ansible_check_mode and sf_patch_simulated.rc != 0

- name: Require room in /boot for the new kernels
  ansible.builtin.command:
    argv: [bash, -s, "{{ sf_patch_kernels | length }}", /boot]
    stdin: "{{ lookup('ansible.builtin.file', 'boot-room.sh') }}"
  vars:
    sf_patch_kernels: "{{ sf_patch_simulated.stdout_lines | select('match', 'Inst linux-image-(unsigned-)?[0-9]') }}"
  changed_when: false
  check_mode: false
  when: sf_patch_kernels | length > 0
