"""The memory shortfall of a node, in the API, the metrics and `fleet node show`."""

from collections.abc import Callable, Iterator

import pytest

from tests.support.api.served import METRICS, As, Ended

COMMITTED_MB = 4096


@pytest.fixture
def name(admin: As, new_name: Callable[[str], str]) -> Iterator[str]:
    """A node that accepts no instances after this test."""
    name = new_name("tight")
    assert admin.post("/nodes", {"name": name, "backend": "simulated"}).status_code == 201
    assert admin.put(f"/nodes/{name}/metrics", {"metrics": METRICS}).status_code == 200
    yield name
    admin.post(f"/nodes/{name}/cordon", {})


@pytest.mark.parametrize(
    ("memory", "shortfall_mb"),
    [
        ({"memory_max": 2048, "memory_swap_mb": 1024, "memory_ksm_saved_mb": 324}, 700),
        ({"memory_max": 2048, "memory_swap_mb": 2048, "memory_ksm_saved_mb": 324}, 0),
        ({"memory_max": 2048, "memory_swap_mb": 1024}, None),
        ({"memory_max": 2048, "memory_ksm_saved_mb": 324}, None),
        ({"memory_max": COMMITTED_MB}, 0),
    ],
)
def test_shortfall_is_committed_memory_beyond_physical_swap_and_ksm(
    admin: As, fleet: Callable[..., Ended], name: str, memory: dict[str, int], shortfall_mb: int | None
) -> None:
    body = {"cpus": 1, "memory_mb": COMMITTED_MB, "disk_gb": 1, "placement": {"node": name}}
    assert admin.post("/instances", body).status_code == 201
    assert admin.put(f"/nodes/{name}/metrics", {"metrics": {**METRICS, **memory}}).status_code == 200

    series = f'node_memory_shortfall_mb{{node="{name}"}} '
    lines = admin.get("/metrics").text.splitlines()
    values = [float(line.removeprefix(series)) for line in lines if line.startswith(series)]
    shown = fleet("node", "show", name).out

    assert admin.get(f"/nodes/{name}").json()["memory_shortfall_mb"] == shortfall_mb
    assert values == ([] if shortfall_mb is None else [shortfall_mb])
    assert (f"KSM's savings by {shortfall_mb} MiB" in shown) == bool(shortfall_mb)
