---
# On all hosts first, so that a missing package or another series stops the run while the primary is unchanged.
- name: Install Galera
  ansible.builtin.import_tasks: install.yml

- name: Check the members
  ansible.builtin.import_tasks: preflight.yml
  vars:
    sf_converting: true

# The replicas follow until the primary stops. So one of them can be promoted if it does not start again.
- name: Convert the primary
  when: inventory_hostname == sf_conversion.founder
  block:
    - name: Configure it as a member
      ansible.builtin.import_tasks: configure.yml

    - name: Restart it
      ansible.builtin.import_tasks: galera_found.yml

# They miss all further writes. The manual's promotion refuses a server that is no replica.
- name: End the replication
  ansible.builtin.shell: "! systemctl is-active --quiet mariadb || mariadb -e 'STOP SLAVE; RESET SLAVE ALL'"
  changed_when: true
  when: sf_mariadb_host.mode == 'replication' and inventory_hostname != sf_conversion.founder
