---
# Only the web console's screen needs it, so a host without access to a mirror still gets the release.

- name: Unpack the package novnc
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'unpack-novnc.sh') }}", unpack-novnc, /opt/sf/novnc]
    expand_argument_vars: false
  register: sf_novnc_unpacking
  changed_when: sf_novnc_unpacking.stdout | default('') != ''
  failed_when: false

- name: Say that noVNC could not be had
  ansible.builtin.debug:
    msg: >-
      {{ inventory_hostname }} could not get the package novnc, which draws the screens in the web console:
      {{ sf_novnc_unpacking.stderr | default('') }}
  when: sf_novnc_unpacking.rc | default(1) != 0
