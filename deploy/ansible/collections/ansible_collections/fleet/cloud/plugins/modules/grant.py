"""The documentation and the arguments of `fleet.cloud.grant`. `action/grant.py` has its code."""

DOCUMENTATION = r"""
module: grant
short_description: Give a person or a group a role in a namespace
description:
  - Creates, changes or deletes the grant of one holder in one namespace. Admin only.
  - Give exactly one of O(email), O(subject) and O(group). A change or a deletion ends the grant's sessions.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  namespace:
    description: The namespace in which the role applies.
    type: str
    required: true
  email:
    description: A person, by an address that the provider has verified. The first who signs in with it keeps the grant.
    type: str
  subject:
    description: A person, by the provider's id, which is the claim C(sub).
    type: str
  group:
    description: All members of this group of the provider.
    type: str
  state:
    description: Whether it shall exist.
    type: str
    choices: [present, absent]
    default: present
  role:
    description: Required for O(state=present).
    type: str
    choices: [viewer, operator, owner]
  tag:
    description: C(KEY) or C(KEY=VALUE). Limits a viewer or an operator to the guests with this tag.
      Without it, the role covers the whole namespace.
    type: str
  with_descendants:
    description: Whether O(state=absent) also deletes the keys that the holders have made.
    type: bool
    default: false
seealso:
  - module: fleet.cloud.identity_provider
"""

EXAMPLES = r"""
- name: Give a contractor the web servers
  fleet.cloud.grant:
    namespace: shop
    email: kim@example.org
    role: operator
    tag: role=web

- name: Take a group's access away, with the keys that its members have made
  fleet.cloud.grant:
    namespace: shop
    group: agency
    state: absent
    with_descendants: true
"""

RETURN = r"""
grant:
  description: The grant, or null if it does not exist.
  returned: success
  type: dict
  sample: {namespace: shop, kind: email, holder: kim@example.org, role: operator, tag: role=web, state: active}
"""
