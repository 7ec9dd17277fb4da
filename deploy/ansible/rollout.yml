---
# Brings a new wheel or configuration to a running fleet. A wheel of another release is an upgrade, which switches all
# hosts at once. Any other roll-out takes the control hosts one by one, a canary, then batches of nodes. The first
# failed health check stops the run.
#   ansible-playbook -i INVENTORY rollout.yml -e sf_fleet_wheel=dist/sf_fleet-….whl

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: _check.yml
  vars:
    sf_needs_installation: true

- name: Check the release
  ansible.builtin.import_playbook: _plan_upgrade.yml

- name: Install the release
  ansible.builtin.import_playbook: _release.yml
  vars:
    sf_rolling: true

- name: Show what you must do after an upgrade
  ansible.builtin.import_playbook: _upgrade_steps.yml
