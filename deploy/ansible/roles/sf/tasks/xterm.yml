---
# Only the web console's terminal needs it, so a host without access to a mirror still gets the release.

- name: Install the package node-xterm
  ansible.builtin.apt:
    name: node-xterm
    install_recommends: false
    update_cache: true
    update_cache_retries: 1
  register: sf_xterm_installation
  failed_when: false

- name: Say that the web console has no terminal
  ansible.builtin.debug:
    msg: >-
      The web console of {{ inventory_hostname }} has no terminal until node-xterm is installed:
      {{ sf_xterm_installation.msg }}
  when: sf_xterm_installation.msg | default('') != ''
