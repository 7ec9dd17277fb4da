"""The checklist's hosts go from the last release to this one and back, while guests write. With -s, times are printed.

The tests run in order. `checklist_site.py` says how to run them on kept hosts.
"""

import contextlib
import json
import secrets
import shutil
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import httpx
import pytest

import fleet as package
from tests.compat.installation import RELEASES
from tests.deploy.container_hosts import SHARED_FOLDER
from tests.deploy.images import build_wheel
from tests.deploy.site import inside, wait_until
from tests.deploy.site_power import Power
from tests.soak import checklist_site
from tests.soak.other_releases import check_out, with_next_format
from tests.soak.three_hosts import FLOATING_ADDRESS, GUESTS, ThreeHosts

pytestmark = pytest.mark.timeout(3600)

LAST = RELEASES[-1]
# The last release's checklist has these, and today's needs none of them.
LAST_SETTINGS = {
    "RAM_OVERCOMMIT_RATIO": 1.0,
    "SHOW_NODES_TO_TENANTS": False,
    "STRICT_NAMES": True,
    "UNIQUE_NAMES": True,
    "CONFIRM_DATA_LOSS": True,
    "INCREMENTAL_SNAPSHOTS": True,
    "AUTO_EVACUATE": True,
    "AUTO_RETURN": True,
    "AUTO_LEAVE_BROKEN_HOST": True,
    "DEFAULT_RESTART": "on-failure",
    "RECOVERY_PACE": "fast",
}
PAUSE_SECONDS_MAX = 90
PROBE_SECONDS = 0.25
BACKUPS = "ls /var/backups/sf/upgrades/*.zip 2>/dev/null || true"
FILES = "readlink /opt/sf/venv; cd /etc/systemd/system; cat /etc/sf/config sf-{api,worker,backup,tpm}.service"
UNITS = "sf-api sf-reconciler sf-resources sf-worker sf-backup.timer"
OPEN_OPERATIONS = "SELECT kind FROM operations WHERE state IN ('pending', 'running') ORDER BY kind"


class HostsOfAnyRelease(ThreeHosts):
    """Today's client refuses the API of the last release, so this asks through the hosts' own command line."""

    def json(self, words):
        return json.loads(self.command(f"--json {words}"))

    def instance(self, name):
        return self.json(f"instance show {name}")

    def snapshot_names(self):
        return {f"{snapshot['namespace']}/{snapshot['name']}" for snapshot in self.json("snapshot list")["items"]}

    def start_guests(self):
        host = self.hosts[0]
        if not self.json("image list")["items"]:
            for name in ("vmlinuz", "initramfs", "key.pub"):
                shutil.copy(self.site.folder / name, host.path("/root"))
            self.command("image add tiny /root/vmlinuz --initrd /root/initramfs")
            for name in GUESTS:
                options = "--image tiny --cpus 1 --memory 128M --disk 1G --ssh-key /root/key.pub --wait"
                self.command(f"instance create {name} {options}")
        for guest in self.guests:
            guest.find()
            guest.keep_writing()

    def versions(self):
        return [host.run("/opt/sf/venv/bin/fleet --version").split()[1] for host in self.hosts]

    def everywhere(self, script):
        return [host.run(script) for host in self.running_hosts()]

    def play(self, playbook, *arguments, fails=False, **values):
        log = self.site.folder / "playbook.log"
        inventory = self.site.inventory / "hosts.yml"
        command = ["ansible-playbook", "-i", inventory, playbook, *arguments, "-e", json.dumps(values, default=str)]
        self.site.run("sh", "-c", f'"$@" >{log} 2>&1; echo "exit $?" >>{log}', "sh", *command)
        output = log.read_text()
        assert output.endswith("exit 0\n") is not fails, output[-6000:]
        return output

    def begin_play(self, pool, playbook, **values):
        (self.site.folder / "playbook.log").write_text("")  # `await_task` must not find an earlier run's tasks
        return pool.submit(self.play, playbook, **values)

    def await_task(self, name, playing):
        log = self.site.folder / "playbook.log"
        wait_until(lambda: playing.done() or name in log.read_text(), f"the playbook reaches {name}", 1800, 0.1)
        assert not playing.done(), playing.result()[-3000:]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with checklist_site.kept_or_new_machines() as site:
        if not checklist_site.is_installed(site):
            checkout = tmp_path_factory.mktemp("last")
            shutil.copy(check_out(LAST.commit, "requirements/run.txt", checkout), site.inventory)
            shutil.copytree(checkout / "wheels", site.folder / "shared/wheels", dirs_exist_ok=True)
            store = f"{SHARED_FOLDER}/snapshots"
            checklist_site.install_from(
                site, checkout, sf_snapshots_path=store, sf_cluster_config=LAST_SETTINGS, sf_fence_control_hosts=True
            )
            checklist_site.write_inventory(site, checklist_site.PAGE, "2. Write the inventory", sf_snapshots_path=store)
            shutil.copy(site.hosts["c1"].path("/var/lib/sf/admin.key"), site.inventory / "secrets")
        yield site


@pytest.fixture(scope="module")
def wheel(site, tmp_path_factory):
    checklist_site.offer_wheels(site)
    return build_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.fixture
def fleet(site):
    """Fails unless the guests write throughout the test."""
    fleet = HostsOfAnyRelease(site)
    with inside(site):
        fleet.start_guests()
        fleet.await_redundancy()
        yield fleet
        assert_undisturbed(fleet)


def assert_on_last_release(fleet):
    assert fleet.versions() == [LAST.name] * 3
    assert set(" ".join(fleet.everywhere(f"systemctl is-active {UNITS}")).split()) == {"active"}
    assert set(" ".join(fleet.everywhere(f"systemctl is-enabled {UNITS}")).split()) == {"enabled"}
    fleet.command("instance create probe --image tiny --cpus 1 --memory 128M --disk 1G --wait")
    fleet.command("instance delete probe --wait --yes")


def assert_undisturbed(fleet):
    for guest in fleet.guests:
        guest.find()
        assert guest.is_writing(), f"{guest.name} has restarted"
        written = guest.blocks.stop()
        assert guest.blocks.moment() == written
        guest.keep_writing()
    assert fleet.sql("SELECT COUNT(*) FROM fencings WHERE action IN ('off', 'block')") == "0"
    fleet.command("ctl verify-ledger")
    fleet.command("ctl audit-domains")


@contextlib.contextmanager
def limited_pause(fleet, what):
    """Measure the longest time in which the floating address has no ready API."""
    ended = threading.Event()
    context = ssl.create_default_context(cafile=fleet.site.inventory / "secrets/ca.pem")

    def probe():
        ready_at = [time.monotonic()]
        while not ended.wait(PROBE_SECONDS):
            with contextlib.suppress(httpx.HTTPError):
                httpx.get(f"https://{FLOATING_ADDRESS}:13000/readyz", verify=context, timeout=2).raise_for_status()
                ready_at.append(time.monotonic())
        return max(later - earlier for earlier, later in pairwise([*ready_at, time.monotonic()]))

    with ThreadPoolExecutor() as pool:
        probing = pool.submit(probe)
        try:
            yield
        finally:
            ended.set()
    print(f"\nthe API's pause in {what}: {probing.result():.1f} s", flush=True)
    assert probing.result() <= PAUSE_SECONDS_MAX


def test_upgrade_during_a_migration_and_a_snapshot(fleet, wheel):
    moved, saved, _ = fleet.guests
    destination = fleet.others(moved.host)[0]
    snapshot = f"during-{secrets.token_hex(4)}"
    saved.run("dd if=/dev/urandom of=/data/ballast bs=1M count=200 conv=fsync")
    last_message = fleet.sql("SELECT COALESCE(MAX(id), 0) FROM notifications")  # no mail server takes any

    with ThreadPoolExecutor() as pool, limited_pause(fleet, "the upgrade"):
        playing = fleet.begin_play(pool, "rollout.yml", sf_fleet_wheel=wheel)
        fleet.await_task("Give each daemon its paths", playing)
        moved.host.run(f"virsh suspend {moved.uuid}")  # see `Guest.move_to`
        fleet.command(f"instance migrate {moved.name} --to {destination.name} --bandwidth 1")
        fleet.await_task("Stop the reconcilers", playing)
        for name in (snapshot, f"{snapshot}-queued"):
            fleet.command(f"snapshot create {saved.name} --name {name}")
        fleet.await_task("Back up the ledger", playing)
        assert set(fleet.sql(OPEN_OPERATIONS).split()) == {"migrate", "snapshot"}
        playing.result()

    wait_until(lambda: fleet.sql(OPEN_OPERATIONS) == "", "the operations end", pause_seconds=2)
    destination.run(f"virsh resume {moved.uuid}")
    assert fleet.versions() == [package.__version__] * 3
    assert fleet.instance(moved.name)["node"] == destination.name
    for name in (snapshot, f"{snapshot}-queued"):
        fleet.command(f"snapshot verify {name}")
    subjects = fleet.sql(f"SELECT subject FROM notifications WHERE id > {last_message}").splitlines()
    assert [subject for subject in subjects if f"Instance {moved.name} is paused" not in subject] == []


def test_later_rollout_is_rolling_and_the_rollback_keeps_what_has_changed(fleet, wheel):
    nodes = {guest.name: guest.host.name for guest in fleet.guests}
    snapshots = fleet.snapshot_names()
    backups = fleet.everywhere(BACKUPS)
    assert "all daemons stop" not in fleet.play("rollout.yml", sf_fleet_wheel=wheel, sf_log_level="warning")
    assert fleet.everywhere(BACKUPS) == backups

    fleet.command("instance create later --image tiny --cpus 1 --memory 128M --disk 1G --wait")
    refusal = fleet.play("rollback.yml", fails=True, sf_undo_upgrade=True)
    assert "nothing was changed" in refusal
    assert "later" in refusal.partition("Changed since the upgrade")[2]
    assert fleet.versions() == [package.__version__] * 3

    report = json.loads(fleet.command("--json ctl check-rollback", check=False))
    increments = {entry["name"].split()[0] for entry in report["unreadable"] if entry["kind"] == "snapshot"}

    with limited_pause(fleet, "the rollback"):
        fleet.play("rollback.yml", sf_undo_upgrade=True, sf_rollback_confirmed=True)

    assert fleet.instance("later")["state"] == "running"
    assert {name: fleet.instance(name)["node"] for name in nodes} == nodes
    assert fleet.snapshot_names() - increments == snapshots - increments != set()
    fleet.command("snapshot verify")
    fleet.command("instance delete later --wait --yes")
    assert_on_last_release(fleet)


def test_host_that_is_off_during_the_upgrade_catches_up(fleet, wheel):
    files = fleet.everywhere(FILES)
    late = fleet.hosts[-1]
    paused = [guest for guest in fleet.guests if guest.host is late]
    for guest in paused:
        late.run(f"virsh suspend {guest.uuid}")  # see `Guest.move_to`
    fleet.command(f"node drain {late.name} --wait")
    for guest in paused:
        fleet.site.hosts[fleet.instance(guest.name)["node"]].run(f"virsh resume {guest.uuid}")
    assert f"Let --limit include {late.name}" in fleet.play(
        "rollout.yml", f"--limit=!{late.name}", fails=True, sf_fleet_wheel=wheel
    )
    late.run("systemctl poweroff", check=False)
    wait_until(lambda: not Power(late).is_on(), f"{late.name} is off")

    with limited_pause(fleet, "the upgrade without a host"):
        fleet.play("rollout.yml", f"--limit=!{late.name}", sf_fleet_wheel=wheel)
    Power(late).restore()

    command = f"rollout.yml --limit {late.name}"
    wait_until(lambda: command in " ".join(fleet.command("status", check=False).split()), "a condition", 600, 4)
    assert fleet.versions() == [package.__version__, package.__version__, LAST.name]
    assert [late.unit(unit, "ActiveState") == "active" for unit in ("sf-api", "sf-reconciler")] == [False, False]

    assert "all daemons stop" not in fleet.play("rollout.yml", f"--limit={late.name}", sf_fleet_wheel=wheel)
    assert fleet.versions() == [package.__version__] * 3
    fleet.command(f"node uncordon {late.name}")
    fleet.await_redundancy()
    assert_undisturbed(fleet)

    fleet.play("rollback.yml", sf_rollback_confirmed=True)
    fleet.command(f"node uncordon {late.name}")  # the backup has the cordon
    assert fleet.everywhere(FILES) == files
    assert_on_last_release(fleet)


def test_upgrade_that_fails_halfway_keeps_its_backup_and_is_undone_without_a_question(fleet, wheel, tmp_path):
    failing = with_next_format(wheel, tmp_path, fails=True)
    fleet.play("rollout.yml", fails=True, sf_fleet_wheel=failing)
    backups = fleet.everywhere(BACKUPS)

    output = fleet.play("rollout.yml", fails=True, sf_fleet_wheel=failing)
    assert "Back up the ledger" in output.rpartition("TASK")[2]
    assert fleet.everywhere(BACKUPS) == backups

    assert "End the work that was open" not in fleet.play("rollback.yml")
    assert "probe" not in fleet.sql("SHOW INDEX FROM namespaces")
    assert "Stop the APIs" not in fleet.play("rollback.yml")
    assert_on_last_release(fleet)
