"""Every plugin imports this package first, so it is where a wrong installation gets a clear message."""

import json
import sys
from importlib.util import find_spec
from pathlib import Path

from ansible.errors import AnsibleError
from ansible.release import __version__ as ansible_version
from ansible.utils.display import Display

ANSIBLE_VERSION_MIN = (2, 19)  # Ansible itself only warns of `requires_ansible`


def _check_installation() -> None:
    remedy = "install sf-fleet[ansible] into one virtual environment, and run Ansible from there"
    if tuple(map(int, ansible_version.split(".")[:2])) < ANSIBLE_VERSION_MIN:
        raise AnsibleError(f"fleet.cloud needs ansible-core 2.19 or newer, but this is {ansible_version}; {remedy}")
    try:
        has_client = find_spec("fleet.client") is not None
    except ImportError:
        has_client = False
    if not has_client:
        raise AnsibleError(f"fleet.cloud needs fleet in the Python that runs Ansible ({sys.executable}); {remedy}")

    from fleet import __version__ as fleet_version  # noqa: PLC0415 - only now is it known to exist

    manifest = Path(__file__).parents[2] / "MANIFEST.json"  # a checkout has none
    installed = json.loads(manifest.read_text())["collection_info"]["version"] if manifest.exists() else fleet_version
    if installed != fleet_version:
        Display().warning(f"fleet.cloud is from fleet {installed}, not {fleet_version}; run `fleet ansible install`")


_check_installation()
