---
# Takes empty machines to a working fleet, and applies later changes of the inventory:
#   ansible-playbook -i INVENTORY site.yml -e sf_fleet_wheel=dist/sf_fleet-….whl

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml

- name: Check the release
  ansible.builtin.import_playbook: _plan_upgrade.yml

- name: Set up certificates, MariaDB, Redis and libvirt
  ansible.builtin.import_playbook: _servers.yml

- name: Install fleet
  ansible.builtin.import_playbook: _release.yml

- name: Close Galera to former members
  ansible.builtin.import_playbook: _close_galera.yml

- name: Check migration between the hypervisors
  ansible.builtin.import_playbook: _pairs.yml

- name: Show what you must do after an upgrade
  ansible.builtin.import_playbook: _upgrade_steps.yml
