"""What a daemon announces when it stops, with a stand-in for systemctl."""

from unittest.mock import Mock

import pytest

from fleet.agent.node import clean_stop
from fleet.services.inventory.sample_calls import announce_shutdown, announce_stop


@pytest.mark.parametrize(
    ("script", "calls"),
    [
        ("echo stopping; exit 1", [announce_stop, announce_shutdown]),
        ("echo running", [announce_stop]),
        ("echo 'Failed to connect to bus' >&2; exit 1", [announce_stop]),
        (None, [announce_stop]),
    ],
)
def test_shutdown_is_announced_only_if_systemd_says_so(tmp_path, monkeypatch, script, calls):
    if script:
        (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "systemctl").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    for limit in ("SECONDS_MAX", "SYSTEMCTL_SECONDS_MAX"):  # a busy machine must not end the announcement early
        monkeypatch.setattr(clean_stop, limit, 60)
    control = Mock()

    clean_stop.announce(control, "n1")

    assert [call.args for call in control.call.call_args_list] == [(call, "n1") for call in calls]
