"""The documentation and the arguments of `fleet.cloud.network`. `action/network.py` has its code."""

DOCUMENTATION = r"""
module: network
short_description: Define who may join a network, and which addresses guests get there
description:
  - Creates, changes or deletes a cluster network. Admin only.
  - An option that is left out keeps its value. An empty text or list removes the setting.
  - A change applies to the guests that join from then on.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: What instances call it.
    type: str
    required: true
  state:
    description: Whether it shall exist. A network whose addresses are in use cannot be deleted.
    type: str
    choices: [present, absent]
    default: present
  node_network:
    description: The network of the nodes, such as V(trunk-20). A create needs it, and it cannot change.
    type: str
  subnet:
    description: IPv4 or IPv6, such as V(192.0.2.0/24).
    type: str
  gateway:
    description: The guests' default router.
    type: str
  dns:
    description: The guests' name servers.
    type: list
    elements: str
  range:
    description: The addresses that fleet gives to guests, as C(FIRST-LAST).
    type: str
  second_subnet:
    description: A subnet of the other IP version. A new interface then gets an address of both.
    type: str
  second_gateway:
    description: The default router in the second subnet.
    type: str
  second_range:
    description: The range in the second subnet. Both subnets have a range, or neither has.
    type: str
  exclude:
    description: Addresses, and ranges as C(FIRST-LAST), that fleet does not give to guests.
    type: list
    elements: str
  namespaces:
    description: Only these can join it. With an empty list, all can.
    type: list
    elements: str
  filter:
    description: New guests cannot pose as another guest or a server. It is on in a new network.
    type: bool
"""

EXAMPLES = r"""
- name: Give the shop a VLAN with automatic addresses
  fleet.cloud.network:
    name: prod
    node_network: trunk-20
    subnet: 192.0.2.0/24
    gateway: 192.0.2.1
    dns: [192.0.2.1]
    range: 192.0.2.50-192.0.2.250
    namespaces: [shop]
"""

RETURN = r"""
network:
  description: The network with the use of its range, or null if there is none.
  returned: success
  type: dict
  sample: {name: prod, node_network: trunk-20, addresses_used: 3, addresses_free: 198}
"""
