"""The documentation and the arguments of `fleet.cloud.key`. `action/key.py` has its code."""

DOCUMENTATION = r"""
module: key
short_description: Create, rotate and delete the keys of a namespace
description:
  - Creates a key, and writes its secret into the file O(dest) on the controller. The task never returns the secret.
  - fleet shows a secret only once. If the key exists and O(dest) does not hold it, the task fails, unless O(rotate)
    allows a new secret.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: The key's name.
    type: str
    required: true
  namespace:
    description: The key's namespace. The default is O(api_namespace), and only the admin can name another.
    type: str
  state:
    description: Whether it shall exist. V(absent) leaves O(dest) alone.
    type: str
    choices: [present, absent]
    default: present
  dest:
    description:
      - The file for the secret, in an existing folder on the controller. Required for a new secret.
      - It gets the mode C(0600). A file that holds anything but a secret of a key of this name is never overwritten.
    type: path
  role:
    description:
      - What the key may do. A new key is an owner by default.
      - The role and the tag are fixed at creation, so the task fails if the key has others.
    type: str
    choices: [viewer, operator, owner]
  tag:
    description:
      - C(KEY) or C(KEY=VALUE), which limits a viewer or an operator to the guests with this tag.
      - A task with O(role) and without this option asks for a key without a tag.
    type: str
  read_only:
    description: V(true) is the same as O(role=viewer).
    type: bool
  with_descendants:
    description:
      - With O(state=absent), also delete the keys that this key has made, and those that they have made.
      - Otherwise these keep working, and the task warns of each.
    type: bool
    default: false
  expires_in_seconds:
    description: The lifetime of a new secret. By default, a new key never expires and a rotation keeps the lifetime.
    type: int
  rotate:
    description:
      - When to give an existing key a new secret, which ends the old one after O(grace_seconds).
      - V(when_needed) does so if the key has expired, or O(dest) does not hold it. V(always) does so on every run.
    type: str
    choices: [never, when_needed, always]
    default: never
  grace_seconds:
    description: How long the old secret works after a rotation.
    type: int
    default: 0
"""

EXAMPLES = r"""
- name: Create a key for the inventory
  fleet.cloud.key:
    namespace: shop
    name: inventory
    role: viewer
    dest: ~/shop-inventory.key

- name: Let a contractor operate the web servers
  fleet.cloud.key:
    namespace: shop
    name: contractor
    role: operator
    tag: role=web
    dest: ~/contractor.key

- name: Keep a key that expires after 30 days, and renew it when it has expired
  fleet.cloud.key:
    namespace: shop
    name: deploy
    expires_in_seconds: 2592000
    rotate: when_needed
    dest: secrets/deploy.key

- name: Revoke a key, and the keys that it has made
  fleet.cloud.key:
    namespace: shop
    name: former-colleague
    state: absent
    with_descendants: true
"""

RETURN = r"""
key:
  description: The key without its secret, or null if it does not exist.
  returned: success
  type: dict
  sample: {namespace: shop, name: deploy, state: active, role: owner, tag: null, made_by: system/ann, expires_at: null}
descendants:
  description: The keys that a deleted key has made. They are deleted too only with O(with_descendants).
  returned: when the task has deleted a key
  type: list
  elements: dict
  sample: [{namespace: shop, name: nightly, made_by: shop/former-colleague, former_only: false}]
"""
