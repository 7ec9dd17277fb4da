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
  read_only:
    description: Whether the key can only read. Fixed at creation.
    type: bool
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
    read_only: true
    dest: ~/shop-inventory.key

- name: Keep a key that expires after 30 days, and renew it when it has expired
  fleet.cloud.key:
    namespace: shop
    name: deploy
    expires_in_seconds: 2592000
    rotate: when_needed
    dest: secrets/deploy.key

- name: Revoke a key
  fleet.cloud.key:
    namespace: shop
    name: former-colleague
    state: absent
"""

RETURN = r"""
key:
  description: The key without its secret, or null if it does not exist.
  returned: success
  type: dict
  sample: {namespace: shop, name: deploy, state: active, read_only: false, expires_at: null}
"""
