---
# On an empty machine, the apt module has no package lists and refuses --check. Updating the lists in every run would
# need the network.
- name: Look for missing packages
  ansible.builtin.command:
    argv: "{{ ['dpkg-query', '--show', '--showformat=${db:Status-Status}\n'] + sf_packages }}"
    expand_argument_vars: false
  check_mode: false
  register: sf_missing_packages
  failed_when: false
  changed_when: sf_missing_packages.stdout_lines != ['installed'] * sf_packages | length

- name: Install the packages  # noqa: no-handler (the next tasks need the packages)
  ansible.builtin.apt:
    name: "{{ sf_packages }}"
    install_recommends: false
    update_cache: true
  when: sf_missing_packages is changed and not ansible_check_mode
