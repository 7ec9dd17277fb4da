---
- name: Schedule the off-site copy
  ansible.builtin.include_tasks: schedule.yml
  when: sf_offsite_repository != ''

- name: End the off-site copy
  ansible.builtin.include_tasks: remove.yml
  when: sf_offsite_repository == ''
