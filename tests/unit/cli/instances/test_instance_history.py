from datetime import UTC, datetime, timedelta
from fnmatch import fnmatch
from types import SimpleNamespace

import pytest

from fleet.cli.instances.instance_history import read_history

RUNNING = {"uuid": "u", "state": "running", "external": False, "disk_gb": 1}


def days_ago(days):
    return (datetime.now(UTC) - timedelta(days=days, minutes=1)).isoformat()


def history(instance, events=(), snapshots=()):
    """`events` are newest first: the age in days, and the message."""

    def iterate(path, *, limit, message="*", newest_first=True, **_query):
        if path == "/snapshots":
            return iter(snapshots)
        found = [{"at": days_ago(days), "message": text} for days, text in events if fnmatch(text, message)]
        return iter((found if newest_first else found[::-1])[:limit])

    api = SimpleNamespace(iterate=iterate, get_all=lambda path, **query: list(iterate(path, **query)))
    return read_history(SimpleNamespace(api=api), instance)


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([(3, "instance migrated"), (5, "instance rebooted"), (9, "instance created")], "5 d, since"),
        ([(4, "guest was started on its node"), (9, "instance created")], "4 d, since"),
        ([(3, "instance started"), (4, "guest was started on its node")], "3 d, since"),
        ([(3, "instance snapshot taken"), (89, "instance snapshot taken")], "more than 89 d"),
        ([(3, "usage"), (30, "usage")], "more than 30 d"),
    ],
)
def test_uptime_counts_from_the_last_start(events, expected):
    assert history(RUNNING, events)["uptime"].startswith(expected)


@pytest.mark.parametrize("change", [{"state": "stopped"}, {"node_missing": True}])
def test_guest_that_may_be_off_has_no_uptime(change):
    assert history(RUNNING | change, [(3, "instance started")])["uptime"] is None


def test_last_snapshot_is_one_that_can_be_restored():
    ready = {"state": "ready", "spoiled": False}
    snapshots = [
        {"name": "unfinished", "state": "creating", "taken_at": days_ago(2)},
        {**ready, "name": "damaged", "spoiled": True, "taken_at": days_ago(3)},
        {**ready, "name": "good", "taken_at": days_ago(4)},
    ]

    assert history(RUNNING, snapshots=snapshots)["last_snapshot"] == "4 d ago (good)"
    assert history(RUNNING, snapshots=snapshots[:2])["last_snapshot"] == "none"
