"""The documentation and the arguments of `fleet.cloud.claim`. `action/claim.py` has its code."""

DOCUMENTATION = r"""
module: claim
short_description: Reserve capacity for a namespace
description:
  - Creates, changes or deletes the active claim of a namespace. Admin only.
  - An option that is left out keeps its value. A create needs the three limits and O(expires_in_seconds).
  - A claim that has expired counts as missing.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  namespace:
    description: The namespace that has the claim.
    type: str
    required: true
  state:
    description: Whether it shall have an active claim.
    type: str
    choices: [present, absent]
    default: present
  limit_cpus:
    description: The vCPUs to reserve.
    type: int
  limit_memory_mb:
    description: The memory to reserve, in MiB.
    type: int
  limit_disk_gb:
    description: The disk to reserve, in GiB.
    type: int
  limit_resources:
    description: Limits on C(gpus), C(dedicated-cpus), C(huge-pages-mb) and custom resources, by name.
      A limit that is not listed is removed.
    type: dict
  expires_in_seconds:
    description:
      - The claim's lifetime from now on. V(0) means that it never expires.
      - A claim that expires within this time keeps its date, so a second run changes nothing.
    type: int
  renew_within_seconds:
    description: Give the claim its whole lifetime again if less than this time is left.
    type: int
    default: 0
"""

EXAMPLES = r"""
- name: Reserve capacity for good
  fleet.cloud.claim:
    namespace: shop
    limit_cpus: 16
    limit_memory_mb: 32768
    limit_disk_gb: 500
    expires_in_seconds: 0

- name: Keep a claim of 30 days, and extend it in its last week
  fleet.cloud.claim:
    namespace: ci
    limit_cpus: 4
    limit_memory_mb: 8192
    limit_disk_gb: 100
    expires_in_seconds: 2592000
    renew_within_seconds: 604800
"""

RETURN = r"""
claim:
  description: The active claim with its use, or null if there is none.
  returned: success
  type: dict
  sample: {namespace: shop, limit_cpus: 16, used_cpus: 2, expires_at: null}
"""
