---
# Runs on all hosts before any guest moves.

- name: Look for Ceph
  ansible.builtin.import_tasks: ceph_find.yml

- name: Look for upgrades
  ansible.builtin.import_tasks: lists.yml

- name: Show the packages that would change
  ansible.builtin.debug:
    msg: "{{ sf_patch_simulated.stdout_lines | select('match', 'Inst |Remv ') }}"
  when: ansible_check_mode

- name: Look for earlier reasons to reboot
  ansible.builtin.command:
    argv: [bash, -s]
    stdin: "{{ lookup('ansible.builtin.file', 'reboot-reasons.sh') }}"
  register: sf_patch_reasons
  changed_when: false
  check_mode: false

# Such a host may not have passed its checks. For a hypervisor, the maintenance remembers that.
- name: Look for an unfinished run
  ansible.builtin.stat:
    path: "{{ sf_patch_note }}"
  register: sf_patch_noted
  when: "'hypervisors' not in group_names"

- name: Take the hosts that have something to install, run or reboot for
  ansible.builtin.group_by:
    key: sf_with_work
  changed_when: false
  when: >-
    sf_patch_simulated.rc != 0 or sf_patch_simulated.stdout is search('(?m)^(Inst|Remv|Conf) ')
    or sf_patch_tasks != '' or sf_patch_reboot == 'always' or sf_patch_reasons.stdout != ''
    or sf_patch_noted.stat.exists | default(false)
