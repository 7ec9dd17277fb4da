"""The documentation and the arguments of `fleet.cloud.quota`. `action/quota.py` has its code."""

DOCUMENTATION = r"""
module: quota
short_description: Limit what a namespace may use
description:
  - Sets or removes the quota of a namespace. It reserves nothing. Admin only.
  - An option that is left out keeps its value, and V(-1) removes its limit. The quota ends with its last limit.
  - A limit below the present use is accepted with a warning, and only stops growth.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  namespace:
    description: The namespace to limit.
    type: str
    required: true
  state:
    description: Whether it shall have a quota.
    type: str
    choices: [present, absent]
    default: present
  limit_cpus:
    description: The most vCPUs.
    type: int
  limit_memory_mb:
    description: The most memory, in MiB.
    type: int
  limit_disk_gb:
    description: The most disk in all pools together, in GiB.
    type: int
  limit_instances:
    description: The most instances.
    type: int
  limit_resources:
    description: Limits on C(gpus), C(dedicated-cpus), C(huge-pages-mb) and custom resources, by name.
      A limit that is not listed is removed.
    type: dict
seealso:
  - module: fleet.cloud.claim
"""

EXAMPLES = r"""
- name: Limit a tenant
  fleet.cloud.quota:
    namespace: shop
    limit_cpus: 40
    limit_memory_mb: 131072
    limit_resources: {gpus: 2}
"""

RETURN = r"""
quota:
  description: The quota with its use, or null if there is none.
  returned: success
  type: dict
  sample: {namespace: shop, limit_cpus: 40, used_cpus: 2, limit_instances: null}
"""
