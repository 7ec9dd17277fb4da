---
# For playbooks of your own, followed by the roles of the daemons. See docs/operator/own-setup.md.

- name: Check the values unless an earlier play has
  ansible.builtin.include_tasks: check.yml
  when: sf_addresses is not defined

- name: Require an inventory with shared accounts
  ansible.builtin.assert:
    that: not (sf_has_tls or sf_node_tokens | bool)
    fail_msg: TLS, node tokens and the groups mariadb and redis need several plays; import site.yml
    quiet: true

- name: Install and configure fleet
  ansible.builtin.include_tasks: "{{ sf_step }}.yml"
  loop: [preflight, generate, install, configure]
  loop_control:
    loop_var: sf_step
