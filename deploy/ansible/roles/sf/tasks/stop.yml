---
# All hosts finish each task before the next begins.

- name: Stop the reconcilers, so that none fences a silent node, and the backups
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['stop', 'sf-reconciler.service'] + sf_timed_units }}"
  changed_when: true
  vars:
    sf_timed_units: [sf-backup.timer, sf-offsite.timer, sf-backup.service, sf-offsite.service]

- name: Stop the nodes' daemons, while they can still report their work
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['stop', 'sf-worker.service', 'sf-resources.service'] }}"
  changed_when: true

- name: Stop the APIs
  ansible.builtin.command:
    argv: "{{ sf_deploy + ['stop', 'sf-api.service'] }}"
  changed_when: true
