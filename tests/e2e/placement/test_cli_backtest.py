"""`fleet simulate --history` against a running service."""

from collections.abc import Iterator

import pytest

from tests.support.api.served import As, Fleet, Served, served_on

pytestmark = pytest.mark.system

HISTORY = ("simulate", "--history", "30d")


@pytest.fixture(scope="module")
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """One API process, because a second process could see a changed node seconds late."""
    with served_on(request, tmp_path_factory.mktemp("served"), workers=1) as running:
        yield running


def test_report_compares_each_variant_with_the_current_settings(served: Served, admin: As, fleet: Fleet) -> None:
    served.node("small", cpu_schedulable=1)
    early = fleet(*HISTORY)
    assert (early.code, "--history: there is no history" in early.err) == (1, True)
    request = {"cpus": 2, "memory_mb": 64, "affinity": {"prefer_with_tag": ["db"]}}
    assert [admin.post("/instances", request).status_code for _ in range(2)] == [201, 507]

    result = fleet(*HISTORY, "--add-nodes", "1:8x16Gx100G", "--strategies", "best-fit")

    assert result.code == 0, result
    text = " ".join(result.out.split())
    assert "recorded - 1 50.0" in text
    assert "current settings 1 1 50.0" in text
    assert "best-fit, add 1:8x16384x100 2 0 0.0 -50.0 1 0" in text
    assert "affinity 2 placed without their affinity" in text
    assert "--without-node: no hypervisor with a sample is called big" in fleet(*HISTORY, "--without-node", "big").err


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ((*HISTORY, "--set", "SURVIVE"), "write --set key=value"),
        ((*HISTORY, "--add-nodes", "8x16Gx100G"), "write COUNT:SHAPE"),
        ((*HISTORY, "--add-nodes", "0:8x16Gx100G"), "the count must be from 1"),
        ((*HISTORY, "--add-nodes", "2:8x16G"), "write vCPUs x memory x disk"),
        ((*HISTORY, "--strategies", ","), "--strategies is empty"),
        ((*HISTORY, "--nodes", "5"), "--nodes does not apply to --history"),
        (("simulate", "--without-node", "small"), "--history 30d"),
    ],
)
def test_invalid_flags_name_the_cause(fleet: Fleet, words: tuple[str, ...], cause: str) -> None:
    result = fleet(*words)

    assert (result.code, cause in result.err) == (2, True), result
