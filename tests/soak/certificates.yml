---
# Only the certificates of site.yml, for hosts that have every job. The timer then loads them.
- hosts: all
  gather_facts: false
  roles: [sf_defaults]
  tasks:
    - include_role: {name: sf_tls}
      loop:
        - {authority: ca, folder: /etc/sf/tls, group: sf-tls}
        - {authority: galera-ca, folder: /etc/mysql/galera, group: mysql}
        - {authority: libvirt-ca, folder: /etc/pki/libvirt, group: root}
        - {authority: qemu-ca, folder: /etc/pki/qemu, group: libvirt-qemu}
      loop_control: {loop_var: sf_tls_for}
