"""Two busy guests share the one core of a trial host. They measure their own speed, so run this on an idle machine."""

import itertools
import statistics
import time

import pytest

from tests.servers import wait_until
from tests.support.programs.trial import running_trial

pytestmark = pytest.mark.timeout(2400)
LOOP = "while :; do i=0; while [ $i -lt 20000 ]; do i=$((i + 1)); done; cat /proc/uptime >> /tmp/laps; done"
MEASURED_SECONDS = 300
RELIEF_SECONDS_MAX = 900
WATCHED_SECONDS = 480  # longer than a node takes to come under pressure


@pytest.fixture
def trial(request):
    request.getfixturevalue("host_packages")
    with running_trial(request.getfixturevalue("hosts_folder"), "--core-per-host") as running:
        yield running


def lap_seconds(guests):
    """Return each guest's time for a lap: the first decile of the next minutes, by its own clock.

    The speed of a virtual test machine can halve for a while. That only adds time, so the fast laps are comparable.
    """
    for guest in guests:
        guest.run(": > /tmp/laps")
    time.sleep(MEASURED_SECONDS)
    first_deciles = []
    for guest in guests:
        ends = [float(line.split()[0]) for line in guest.run("cat /tmp/laps").splitlines()]
        deciles = statistics.quantiles((end - start for start, end in itertools.pairwise(ends)), n=10)
        print(f"{guest.name}: deciles of {len(ends)} laps:", *(f"{seconds:.2f}" for seconds in deciles))
        first_deciles.append(deciles[0])
    return first_deciles


def test_one_of_two_starved_guests_moves_and_both_run_faster(trial):
    trial.fleet("node cordon host-b")
    guests = [trial.create(name, "--label kind=real") for name in ("ant", "bee")]
    trial.fleet("node uncordon host-b")
    for guest in guests:
        guest.run(f"setsid sh -c '{LOOP}' < /dev/null > /dev/null 2>&1 &")
    before = lap_seconds(guests)

    def nodes():
        return sorted(guest.shown()["node"] for guest in guests)

    assert nodes() == ["host-a", "host-a"]
    trial.fleet("ctl set-config REBALANCE_REST_SECONDS 0")  # so that no rest hides a wish to move back
    trial.fleet("ctl set-config RELIEVE_PRESSURE true")
    wait_until(
        lambda: nodes() == ["host-a", "host-b"], seconds=RELIEF_SECONDS_MAX, what="one guest moves", poll_seconds=15
    )
    moved_at = time.monotonic()

    for guest in guests:
        guest.connect()
    after = lap_seconds(guests)
    for guest, slow, fast in zip(guests, before, after, strict=True):
        print(f"{guest.name}: a lap took {slow:.2f} s, and now takes {fast:.2f} s")
        assert slow / fast >= 1.5

    time.sleep(max(0, moved_at + WATCHED_SECONDS - time.monotonic()))
    operations = trial.fleet("operation list")["items"]
    assert [operation["state"] for operation in operations if operation["kind"] == "migrate"] == ["done"]
    trial.fleet("ctl verify-ledger")
