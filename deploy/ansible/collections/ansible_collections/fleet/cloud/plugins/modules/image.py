"""The documentation and the arguments of `fleet.cloud.image`. `action/image.py` has its code."""

DOCUMENTATION = r"""
module: image
short_description: Add and remove images
description:
  - Adds an image from a file on the controller, or from a URL that fleet downloads. Admin only.
  - An image cannot change. If a given option differs, the task fails, unless O(replace=true).
  - A file is compared by its SHA-256. A URL is compared by O(sha256), or else by its text without the query.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: The image's name.
    type: str
    required: true
  state:
    description:
      - Whether it shall exist. The files of a removed image stay while instances use them.
      - An ISO cannot be removed or replaced while it is in a drive.
    type: str
    choices: [present, absent]
    default: present
  src:
    description:
      - A disk (qcow2 or raw), an ISO or a Linux kernel, as a URL or a path. Required to add the image.
      - A relative path is looked up as M(ansible.builtin.copy) does.
    type: str
  sha256:
    description: The SHA-256 that O(src) must have. With it, a run that finds the image does not read the file.
    type: str
  sha512:
    description: The SHA-512 that O(src) must have when it is added. It is not compared with an existing image.
    type: str
  initrd:
    description: The initramfs of a kernel, as a URL or a path.
    type: str
  arch:
    description: The architecture. By default, fleet detects it.
    type: str
    choices: [amd64, arm64]
  firmware:
    description: The firmware. By default, fleet detects it.
    type: str
    choices: [bios, uefi]
  min_disk_gb:
    description: The smallest disk of an instance, in GiB. The default is the image's own size.
    type: int
  replace:
    description:
      - Whether to replace an image that differs. Existing instances keep the old files.
      - fleet first accepts the new image under a temporary name, so a bad file leaves the old image in place.
    type: bool
    default: false
"""

EXAMPLES = r"""
- name: Add an image from a URL
  fleet.cloud.image:
    name: debian-12
    src: https://images.example.org/debian-12-genericcloud-amd64.qcow2

- name: Upload the latest build
  fleet.cloud.image:
    name: shop
    src: build/shop.qcow2
    replace: true
"""

RETURN = r"""
image:
  description: The image with all fields of C(GET /images/{name}), or null if it does not exist.
  returned: success
  type: dict
  sample: {name: debian-12, format: qcow2, arch: amd64, min_disk_gb: 3}
"""
