import pytest

from fleet.cli.instances.resize_text import describe_planned_resize

GUEST = {
    "state": "running",
    "node": "hv1",
    "external": False,
    "pending_resize": None,
    "cpus": 2,
    "memory_mb": 2048,
    "disk_gb": 10,
    "max_cpus": 4,
    "max_memory_mb": 0,
}
UNCHANGED = dict.fromkeys(("cpus", "memory_mb", "disk_gb"))


@pytest.mark.parametrize(
    ("state", "change", "expected"),
    [
        ("running", {"cpus": 4, "disk_gb": 20}, "would apply live"),
        ("running", {"cpus": 4, "memory_mb": 4096}, "at the next start: 2048 to 4096 MiB of memory. --reboot"),
        ("running", {"memory_mb": 1024}, "if the guest cooperates"),
        ("stopped", {"cpus": 4}, "The new size would apply at the next start"),
    ],
)
def test_dry_run_says_when_the_size_applies(state, change, expected):
    assert expected in describe_planned_resize("web", GUEST | {"state": state}, UNCHANGED | change, ["hv1"])


@pytest.mark.parametrize(("ranked", "expected"), [(["hv1"], "stay on hv1"), (["hv2", "hv3"], "migrate to hv2")])
def test_dry_run_names_the_node(ranked, expected):
    assert expected in describe_planned_resize("web", GUEST, UNCHANGED | {"cpus": 4}, ranked)
