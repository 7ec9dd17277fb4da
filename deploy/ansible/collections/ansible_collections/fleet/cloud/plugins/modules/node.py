"""The documentation and the arguments of `fleet.cloud.node`. `action/node.py` has its code."""

DOCUMENTATION = r"""
module: node
short_description: Label, cordon, drain and remove nodes
description:
  - Changes a registered node. An option that is left out keeps its value. Admin only.
  - It registers no node, so that a mistyped name fails instead of draining nothing.
  - In check mode, fleet previews a drain, and the task warns of each instance that cannot move now.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: The node's name.
    type: str
    required: true
  state:
    description:
      - V(present) leaves the scheduling alone.
      - V(enabled) places instances on the node, and cancels a drain.
      - V(cordoned) places none there. A running drain goes on.
      - V(drained) migrates all instances away, and leaves the node cordoned. It joins a running drain.
      - V(absent) removes a node that has no instances.
    type: str
    choices: [present, enabled, cordoned, drained, absent]
    default: present
  labels:
    description: The node's labels.
    type: dict
  purge_labels:
    description: Whether to remove the labels that O(labels) does not list.
    type: bool
    default: true
  custom_resources:
    description: The counts of custom resources. One that is not listed is removed, unless the node's file has it.
    type: dict
  region:
    description: The node's region.
    type: str
  destinations:
    description: The only nodes that a drain may use.
    type: list
    elements: str
  parallel:
    description: The number of migrations that a drain runs at a time.
    type: int
  ignore_pins:
    description: Whether a drain moves pinned instances too. Each pin then names the new node.
    type: bool
    default: false
  wait:
    description: Whether to wait until a drain has ended.
    type: bool
    default: true
  wait_seconds:
    description: The limit of that wait. After it the task fails, and the drain goes on.
    type: int
    default: 7200
"""

EXAMPLES = r"""
- name: Add a label, and keep the others
  fleet.cloud.node:
    name: host-a
    labels: {disk: nvme}
    purge_labels: false

- name: Patch the hypervisors one by one
  block:
    - name: Move the guests away
      fleet.cloud.node:
        name: "{{ inventory_hostname }}"
        state: drained

    - name: Reboot
      ansible.builtin.reboot:

    - name: Take instances again
      fleet.cloud.node:
        name: "{{ inventory_hostname }}"
        state: enabled
"""

RETURN = r"""
node:
  description: The node with all fields of C(GET /nodes/{name}), or null if it does not exist.
  returned: success
  type: dict
  sample: {name: host-a, state: active, scheduling: cordoned, labels: {disk: nvme}}
drain:
  description: The task of the drain with its C(moves), or in check mode its preview.
  returned: when the node is being drained
  type: dict
  sample: {state: done, moves: [{name: web, from: host-a, to: host-b, state: done}]}
"""
