"""Which crashes count as OOM kills."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.measure.oom_kills import OomKills
from fleet.model.domains.domain import Domain, DomainState, StopCause

UUID = "00000000-0000-4000-8000-000000000001"
WEB = Domain(uuid=UUID, name="web", state=DomainState.RUNNING, vcpus=2, memory_mb=64, disk_gb=1, owned=True)
OTHER = replace(WEB, uuid="other")


def dead(domain):
    return replace(domain, state=DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)


@pytest.mark.parametrize(
    ("looks", "victims"),
    [
        pytest.param([(1, 1, 0, [dead(WEB), OTHER])], {UUID}, id="OOM kill"),
        pytest.param([(1, 0, 0, [dead(WEB), OTHER])], set(), id="SIGKILL"),
        pytest.param([(1, 1, 0, [WEB, OTHER]), (9, 1, 0, [dead(WEB), OTHER])], {UUID}, id="slow exit"),
        pytest.param([(1, 1, 0, [WEB, OTHER]), (99, 1, 0, [dead(WEB), OTHER])], set(), id="old kill"),
        pytest.param([(1, 1, 0, [dead(WEB), OTHER]), (2, 1, 0, [dead(WEB), dead(OTHER)])], {UUID}, id="then SIGKILL"),
        pytest.param([(1, 1, 0, [dead(WEB), dead(OTHER)])], set(), id="one of two"),
        pytest.param([(1, 1, 0, [dead(WEB)])], set(), id="transient domain"),
        pytest.param([(1, 1, 1, [dead(WEB), OTHER])], set(), id="in a container"),
        pytest.param([(1, 1, 0, [dead(WEB), OTHER]), (2, 1, 0, [WEB, OTHER])], set(), id="restarted"),
    ],
)
def test_crash_is_an_oom_kill_only_if_the_count_explains_it(tmp_path, looks, victims):
    (tmp_path / "libpod-1.scope").mkdir()
    clock = Mock()
    kills = OomKills(tmp_path, clock)
    for at, total, in_container, domains in [(0, 0, 0, [WEB, OTHER]), *looks]:
        clock.return_value = at
        (tmp_path / "memory.events").write_text(f"oom 0\noom_kill {7 + total}\n")
        (tmp_path / "libpod-1.scope/memory.events").write_text(f"oom_kill {in_container}\n")
        kills.observe(domains)

    assert kills.victims == victims
