---
# stored(0.3.0): its default network was `user`. A guest that moved from there to NAT would lose its forwarded ports,
# so a new host follows the others.

- name: Find the hosts that have default=user
  ansible.builtin.group_by:
    key: sf_on_user_network
  changed_when: false
  when: "'user-network' in sf_found.stdout_lines"

- name: Choose the network of a new host
  when:
    - "'networks' not in sf_found.stdout_lines"
    - "'sf_node_networks' not in hostvars[inventory_hostname] and sf_bridges == {}"
  block:
    - name: Ask three hypervisors outside --limit for their network
      ansible.builtin.command:
        argv: [grep, -qs, "^NODE_NETWORKS='default=user[,']", /etc/sf/config]
      delegate_to: "{{ item }}"
      loop: "{{ (groups.hypervisors | reject('in', ansible_play_hosts_all) | list)[:3] }}"
      register: sf_hypervisor_others
      ignore_unreachable: true
      any_errors_fatal: false  # or an unreachable host would still end the run
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Follow the hosts that have default=user
      ansible.builtin.group_by:
        key: sf_on_user_network
      changed_when: false
      when: >-
        'sf_on_user_network' in groups
        or 0 in sf_hypervisor_others.results | default([]) | map(attribute='rc', default=1)

- name: Warn of a network that only an earlier default has chosen
  ansible.builtin.debug:
    msg: >-
      WARNING: {{ inventory_hostname }} has this fleet's network default=user, on which guests reach the host's loopback
      services. A new fleet gets default=libvirt:default. Set sf_node_networks to one of them;
      see docs/operator/older-releases.md.
  when: sf_node_networks == 'default=user' and 'sf_node_networks' not in hostvars[inventory_hostname]
