---
- name: Install restic
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: "{{ sf_offsite_packages }}"

- name: Write the repository and its secrets
  ansible.builtin.template:
    src: offsite.j2
    dest: /etc/sf/secrets/offsite
    owner: root
    group: root
    mode: "0600"
  diff: false
