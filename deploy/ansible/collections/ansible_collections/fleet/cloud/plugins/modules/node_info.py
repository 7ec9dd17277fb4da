"""The documentation and the arguments of `fleet.cloud.node_info`. `action/node_info.py` has its code."""

DOCUMENTATION = r"""
module: node_info
short_description: List nodes
description:
  - Lists the nodes by name. It needs a key of the admin, which may be read-only.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: Only this node. The list is empty if it does not exist.
    type: str
"""

EXAMPLES = r"""
- name: Wait until the rebooted node reports again
  fleet.cloud.node_info:
    name: "{{ inventory_hostname }}"
  register: found
  until: found.nodes[0].state == 'active'
  retries: 30
"""

RETURN = r"""
nodes:
  description: The nodes, each with all fields of C(GET /nodes/{name}).
  returned: success
  type: list
  elements: dict
  sample: [{name: host-a, state: active, scheduling: enabled}]
"""
