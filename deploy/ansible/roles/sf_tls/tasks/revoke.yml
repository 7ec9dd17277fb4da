---
- name: Revoke the certificates of the hosts that have left the group
  ansible.builtin.command:
    argv: "{{ sf_tls_register + ['keep'] + groups[sf_tls_target.members] }}"
  delegate_to: localhost
  become: false
  vars:
    ansible_become: false
  register: sf_tls_kept
  changed_when: sf_tls_kept.rc == 0 and (sf_tls_kept.stdout | from_json).is_changed

# The list of a replaced authority stays. It matches no certificate of the new one.
- name: Install the revocation list
  ansible.builtin.copy:
    content: "{{ (sf_tls_kept.stdout | from_json)['list'] }}"
    dest: "{{ sf_tls_target.folder }}/crl.pem"
    mode: "0644"
  when:
    - sf_tls_target.reads_list | default(false)
    - (sf_tls_kept.stdout | from_json)['list'] != ''
