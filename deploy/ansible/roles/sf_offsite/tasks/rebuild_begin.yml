---
- name: Mark the rebuild as begun
  ansible.builtin.file:
    path: "{{ sf_rebuild_folder }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
