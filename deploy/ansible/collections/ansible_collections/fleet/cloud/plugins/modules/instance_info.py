"""The documentation and the arguments of `fleet.cloud.instance_info`. `action/instance_info.py` has its code."""

DOCUMENTATION = r"""
module: instance_info
short_description: List instances
description:
  - Lists the instances that match all given options, newest first. A read-only key is enough.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: Only the instances of this name.
    type: str
  namespace:
    description: Only those of this namespace. The default is the key's own.
    type: str
  all_namespaces:
    description: Those of every namespace that the key sees, instead of one.
    type: bool
    default: false
  node:
    description: Only those on this node.
    type: str
  state:
    description: Only those in this state, such as V(running).
    type: str
  tags:
    description: Only those that have all these tags. Write each as C(key) or C(key=value).
    type: list
    elements: str
"""

EXAMPLES = r"""
- name: Find the running web servers
  fleet.cloud.instance_info:
    tags: [role=web]
    state: running
  register: web
"""

RETURN = r"""
instances:
  description: The instances, each with all fields of C(GET /instances/{uuid}).
  returned: success
  type: list
  elements: dict
  sample: [{name: web, state: running, node: host-a}]
"""
