"""Which runs switch all hosts at once, and what the rollback of an upgrade restores."""

import pytest

from fleet.release import LEDGER_FORMAT, RELEASE
from tests.deploy.folder_hosts import FolderHosts, filters

pytestmark = pytest.mark.system

OLD = "0.5.0+r0035"
CONTROL = ["c1", "c2"]
ALL = "c1 c2 h1"


@pytest.fixture
def site(tmp_path):
    made = FolderHosts(tmp_path)
    made.roll_out(ALL, "old", release=OLD)
    return made


def is_upgrade(site, release=RELEASE):
    return filters["is_upgrade"](site.histories(), CONTROL, release)


def test_wheel_names_the_release_of_its_code(wheel):
    assert filters["wheel_release"](str(wheel)) == RELEASE


def test_another_format_or_another_version_is_an_upgrade(site):
    assert [is_upgrade(site, release) for release in (OLD, "0.5.1+r0035", "0.5.0+r0036")] == [False, True, True]


def test_first_installation_is_no_upgrade(tmp_path):
    site = FolderHosts(tmp_path)
    site.add("c1")

    assert not is_upgrade(site)
    assert filters["release_faults"](site.histories(), RELEASE) == []


def test_upgrade_lasts_until_its_rollout_has_finished(site):
    site.roll_out(ALL, "new", finishes=False)
    assert is_upgrade(site)

    site.roll_out(ALL, "new")
    assert not is_upgrade(site)


def test_control_host_that_missed_the_upgrade_catches_up_without_a_pause(site):
    site.roll_out("c1 h1", "new")

    assert not is_upgrade(site)


def test_control_host_that_missed_the_rollback_does_not_hide_the_next_upgrade(site):
    site.roll_out("c2", "new")
    site.set_state("c2", "activating")  # its API waits for a ledger of its format

    assert is_upgrade(site)


def test_only_hosts_with_daemons_count_as_running(site):
    site.roll_out("h1", "new")
    site.set_state("c1", "inactive")
    site.set_state("c2", "activating")

    assert filters["running_hosts"](site.histories()) == ["c2", "h1"]
    assert filters["running_hosts"](site.histories(), unless_on=OLD) == ["h1"]


def test_wheel_older_than_the_playbooks_or_a_host_is_refused(site):
    [fault] = filters["release_faults"](site.histories(), OLD)
    assert f"sf_fleet_wheel is of release {OLD}" in fault

    site.roll_out("h1", "next", release=f"10.0.0+{LEDGER_FORMAT}")
    [fault] = filters["release_faults"](site.histories(), RELEASE)
    assert fault.startswith("h1 has the newer release")


@pytest.mark.parametrize("finishes", [True, False])
def test_rollback_undoes_an_upgrade_on_all_hosts(site, finishes):
    site.roll_out(ALL, "new", "+changed", finishes=finishes)

    assert site.plan() == {"hosts": ALL.split(), "release": OLD, "faults": []}
    assert site.roll_back() == ["old"] * 3


def test_upgrade_that_has_changed_only_the_ledger_is_undone_too(site):
    site.install(ALL, "new")

    assert site.plan()["release"] == OLD
    assert site.roll_back() == ["old"] * 3


def test_attempt_that_was_given_up_leaves_no_stale_files(site):
    site.install(ALL, "new")
    site.roll_out(ALL, "old", "+changed", release=OLD)
    site.roll_out(ALL, "new")

    assert site.roll_back() == ["old+changed"] * 3


def test_later_rollouts_are_undone_alone_unless_the_upgrade_is_named(site):
    site.roll_out(ALL, "new")
    site.roll_out(ALL, "patched")
    site.roll_out(ALL, "patched", "+changed")

    assert site.roll_back() == ["patched"] * 3
    assert site.histories()["c1"]["upgrade_venv"] == "patched"
    assert site.roll_back(undo_upgrade=True) == ["old"] * 3


def test_pruning_keeps_the_release_before_the_last_upgrade(tmp_path):
    site = FolderHosts(tmp_path)
    older, old, first, second, third = (digit * 16 for digit in "12345")
    site.roll_out("c1", older, release="0.4.0+r0027")
    site.roll_out("c1", old, release=OLD)
    for venv in (first, second, third):
        site.roll_out("c1", venv)

    assert site.deploy("c1", "prune").splitlines() == [f"removed /opt/sf/venvs/{venv}" for venv in (older, first)]


def test_interrupted_rollback_continues_and_keeps_rollouts_away(site):
    site.roll_out(ALL, "new")
    for host in ALL.split():
        site.deploy(host, "begin-rollback")
        site.deploy(host, "undo-upgrade")

    assert "c1: a rollback is unfinished" in filters["release_faults"](site.histories(), RELEASE)[0]
    assert site.plan()["release"] == OLD
    assert site.roll_back() == ["old"] * 3
    assert filters["release_faults"](site.histories(), RELEASE) == []


def test_helper_units_return_to_those_of_the_earlier_release(site):
    units = site.folder / "c1/etc/systemd/system"
    (units / "sf-backup.timer").write_text("old")
    site.roll_out(ALL, "new")
    for name in ("sf-backup.timer", "sf-tpm.socket"):
        (units / name).write_text("new")

    site.roll_back()

    assert {unit.name: unit.read_text() for unit in units.iterdir()} == {"sf-backup.timer": "old"}
    calls = (site.folder / "c1/etc/calls").read_text().splitlines()
    assert calls == ["disable --now --no-reload sf-tpm.socket", "enable --now sf-backup.timer"]


def test_host_that_missed_the_upgrade_is_left_alone_and_an_added_one_is_named(site):
    site.roll_out("c1 h1", "new")
    assert site.plan() == {"hosts": ["c1", "h1"], "release": OLD, "faults": []}

    site.roll_out("added", "new")
    [fault] = site.plan()["faults"]
    assert fault.startswith(f"added has no files of release {OLD}")


def test_upgrade_that_earlier_playbooks_made_is_not_undone(site):
    site.roll_out(ALL, "new")
    for host in ALL.split():
        site.deploy(host, "end-rollback")  # forgets the upgrade

    [fault] = site.plan()["faults"]
    assert "use the checkout of the release that the hosts run" in fault
