"""The documentation and the arguments of `fleet.cloud.namespace`. `action/namespace.py` has its code."""

DOCUMENTATION = r"""
module: namespace
short_description: Create and delete namespaces
description:
  - Creates a namespace, or deletes one that has no instances, with its keys. Admin only.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: The namespace's name.
    type: str
    required: true
  state:
    description: Whether it shall exist.
    type: str
    choices: [present, absent]
    default: present
seealso:
  - module: fleet.cloud.key
  - module: fleet.cloud.claim
"""

EXAMPLES = r"""
- name: Create a namespace
  fleet.cloud.namespace:
    name: shop
"""

RETURN = r"""
namespace:
  description: The namespace with its use and the limits of its claim, or null if it does not exist.
  returned: success
  type: dict
  sample: {name: shop, used_cpus: 2, limit_cpus: null}
"""
