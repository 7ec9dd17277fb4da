---
# No message shows a value, because most are secret.

- name: Check the types of the values for the off-site copy
  ansible.builtin.assert:
    that:
      - sf_offsite_repository is string
      - sf_offsite_environment is mapping
      - sf_offsite_options is sequence and sf_offsite_options is not string and sf_offsite_options is not mapping
      - ([sf_offsite_keep_daily, sf_offsite_keep_weekly, sf_offsite_keep_monthly] | map('string')
        | reject('match', '[0-9]{1,5}$') | list) == []
    fail_msg: >-
      {{ inventory_hostname }}: sf_offsite_repository must be text, sf_offsite_environment a mapping, sf_offsite_options
      a list, and each sf_offsite_keep_* a whole number
    quiet: true

# It is never generated: a new one would replace the hosts' copies of a lost one.
- name: Require the password of the repository
  ansible.builtin.assert:
    that: sf_offsite_password | string != ''
    fail_msg: >-
      {{ sf_offsite_password_file }} is missing or empty; restore it. For a new repository, write the output of
      `openssl rand -hex 32` into it
    quiet: true

- name: Check that each value fits on a line of the hosts' file
  ansible.builtin.assert:
    that:
      - sf_offsite_variables | reject('match', '[A-Za-z_][A-Za-z0-9_]*\\Z') | list == []
      - sf_offsite_variables.values() | map('string') | select('search', '[\\x00-\\x1f\\x27\\x7f]') | list == []
    fail_msg: >-
      {{ inventory_hostname }}: the keys of sf_offsite_environment must be names of variables. Its values,
      the repository, the password and the options must be text on one line without single quotes
    quiet: true
