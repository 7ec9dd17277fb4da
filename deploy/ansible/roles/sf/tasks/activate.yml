---
- name: Use this wheel from now on
  ansible.builtin.file:
    src: venvs/{{ sf_venv }}
    dest: /opt/sf/venv
    state: link
    follow: false
    # With --check the target does not exist yet.
    force: "{{ ansible_check_mode }}"

- name: Let the worker reach the states of TPMs
  ansible.builtin.import_tasks: tpm_helper.yml
  when: sf_has_libvirt

# A pool that is missing or hangs stays offline, and must not hold up a roll-out. So each use of it has a time limit.
- name: Prepare and mark the storage pools
  ansible.builtin.command:
    argv: >-
      {{ ['/opt/sf/venv/bin/fleet', '--json', 'node', 'mark-pool', item]
      + (['--any-file-system'] if item in [sf_pools_on_any_file_system] | flatten else []) }}
  loop: "{{ sf_pool_names }}"
  register: sf_marked
  changed_when: sf_marked.rc == 0 and (sf_marked.stdout | from_json).changed
  ignore_errors: true
  when: not ansible_check_mode
