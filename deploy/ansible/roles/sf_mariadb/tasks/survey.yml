---
- name: Look at the database server
  ansible.builtin.command:
    argv: [bash, -c, "{{ lookup('ansible.builtin.file', 'survey.sh') }}"]
    expand_argument_vars: false
  register: sf_mariadb_survey
  changed_when: false
  check_mode: false

- name: Note what it has
  ansible.builtin.set_fact:
    sf_mariadb_host: "{{ sf_mariadb_survey.stdout | from_yaml }}"
