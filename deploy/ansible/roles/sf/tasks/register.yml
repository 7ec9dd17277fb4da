---
- name: List the registered nodes  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['--json', 'node', 'list'] }}"
  delegate_to: "{{ sf_control_host }}"
  register: sf_registered
  changed_when: false
  run_once: true

- name: Note their labels  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.set_fact:
    sf_labels_by_node: "{{ (sf_registered.stdout | from_json)['items'] | items2dict('name', 'labels') }}"
  run_once: true

# Only once, so that a later run keeps what `fleet node update` has changed.
- name: Register the node
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['node', 'register'] + lookup('ansible.builtin.template', 'registration.j2').splitlines() }}"
  delegate_to: "{{ sf_control_host }}"
  when: sf_node_name | string not in sf_labels_by_node
  changed_when: true

- name: Report labels of the inventory that the node lacks
  ansible.builtin.debug:
    msg: >-
      sf_node_labels applies only when a node is registered. To apply it now, run:
      fleet node update {{ sf_node_name }} {{ sf_options | join(' ') }}
  when: sf_node_name | string in sf_labels_by_node and sf_options != []
  vars:
    sf_options: "{{ sf_node_labels | default('') | sf_label_options(sf_labels_by_node[sf_node_name | string]) }}"
