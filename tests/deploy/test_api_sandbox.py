"""What the roll-out changes in the sandbox of sf-api for the snapshot store."""

import re
from pathlib import Path

import pytest
from jinja2.sandbox import SandboxedEnvironment

TEMPLATE = Path(__file__).parents[2] / "deploy/ansible/roles/sf/templates/paths.conf.j2"


@pytest.mark.parametrize(
    ("has_fence_device", "store", "expected"),
    [
        (False, "/mnt/snapshots", ['ReadWritePaths="-/mnt/snapshots"']),
        (True, "/var/lib/sf/snapshots", []),
        (True, "/mnt/snapshots", ["ProtectSystem=full"]),
    ],
)
def test_sandbox_is_weakened_only_where_a_fenced_host_needs_that(has_fence_device, store, expected):
    environment = SandboxedEnvironment(trim_blocks=True)
    environment.filters["bool"] = bool
    environment.tests["match"] = lambda text, pattern: bool(re.match(pattern, text))

    unit = environment.from_string(TEMPLATE.read_text()).render(
        item="sf-api",
        groups={"control": ["c1", "c2", "c3"]},
        sf_instances_path="/var/lib/sf/instances",
        sf_blobs_path="/var/lib/sf/blobs",
        sf_snapshots_path=store,
        sf_fence={"agent": "ceph"} if has_fence_device else {},
    )

    assert [line for line in unit.splitlines() if store in line or line.startswith("ProtectSystem")] == expected
