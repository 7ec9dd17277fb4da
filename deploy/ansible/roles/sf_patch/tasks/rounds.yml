---
# vars/main.yml says why there are two loops.
- name: Prepare the next rounds
  ansible.builtin.include_tasks: round.yml
  loop: "{{ sf_patch_loop }}"
  loop_control:
    loop_var: sf_patch_inner_round
