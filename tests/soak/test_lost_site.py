"""The checklist's hosts copy two nights to an S3 server. Then they are lost with Ceph and the store, and are rebuilt.

Each half has its own machines and its own Ceph. Only the bucket and the operator's folder pass from one to the other.
With FLEET_TEST_KEPT_COPY, these stay in that folder, and later runs skip the first half. FLEET_TEST_KEPT_SITE gives
kept hosts to the first half that runs.
"""

import contextlib
import json
import os
import shutil
from pathlib import Path

import pytest

from tests.deploy import images
from tests.deploy.site import inside, wait_until
from tests.provision import GARAGE, required
from tests.soak import checklist_site
from tests.soak.checklist_site import shell
from tests.soak.runbooks import blocks
from tests.soak.s3_server import CREDENTIALS, REPOSITORY, s3_server
from tests.soak.three_hosts import ThreeHosts

pytestmark = pytest.mark.timeout(3 * 3600)

OFFSITE = {
    "sf_offsite_repository": REPOSITORY,
    "sf_offsite_environment": CREDENTIALS,
    "sf_offsite_time": "2099-01-01",  # the test decides when it is night
}
NIGHTLY = "systemctl start sf-offsite || { journalctl --unit sf-offsite >&2; false; }"
MAC_ADDRESS = "cat /sys/class/net/eth0/address"
OF_NEW_CEPH = ("fleet.conf", "fleet.keyring", "fleet-blocklist.keyring")
STOPPED_GUEST = "three"


@pytest.fixture(scope="module")
def elsewhere(tmp_path_factory):
    required(GARAGE)
    folder = Path(os.environ.get("FLEET_TEST_KEPT_COPY") or tmp_path_factory.mktemp("elsewhere"))
    folder.mkdir(exist_ok=True)
    return folder


@pytest.fixture(scope="module")
def guests_before(elsewhere):
    """What each guest showed in the second night."""
    record = elsewhere / "guests.json"
    if not record.exists():
        shutil.rmtree(elsewhere / "s3", ignore_errors=True)
        with prepared_site() as site, inside(site), s3_server(elsewhere / "s3"):
            install(site)
            shown = take_two_nights(site)
            shutil.copytree(site.inventory, elsewhere / "fleet-site", dirs_exist_ok=True)
            shutil.copy(site.folder / "key", elsewhere)
        record.write_text(json.dumps(shown))
        os.environ.pop(checklist_site.KEPT_VARIABLE, None)  # these hosts are lost
    return json.loads(record.read_text())


@contextlib.contextmanager
def prepared_site():
    """Call this outside of the site's network, from which restic cannot be downloaded."""
    with checklist_site.kept_or_new_machines() as site:
        (site.folder / "shared/snapshots").mkdir(exist_ok=True)
        for host in site.hosts.values():
            host.offer(images.further_packages(host.release, "restic"))
            host.run("ln -sfT /mnt/shared/snapshots /mnt/snapshots")
        yield site


def install(site):
    make_password, _ = blocks("backup.md", "Copy everything off site")
    if not (site.inventory / "secrets/restic.password").exists():
        shell(site, make_password)
    (site.inventory / "group_vars").mkdir(exist_ok=True)
    (site.inventory / "group_vars/all.json").write_text(json.dumps(OFFSITE))
    checklist_site.install_checklist(site)


def take_two_nights(site):
    fleet = ThreeHosts(site)
    first, second, third = fleet.hosts
    with fleet.api:
        fleet.start_guests()
        take_snapshots(fleet, "first")
        _, first_set = blocks("backup.md", "Copy everything off site")
        print(first.run(first_set), flush=True)

        for guest in fleet.guests:
            guest.keep_writing()
        counts = take_snapshots(fleet, "second")
        shown = {
            guest.name: {"uuid": guest.uuid, "blocks": counts[guest.name], "mac_address": guest.run(MAC_ADDRESS)}
            for guest in fleet.guests
        }
        assert len(list((site.folder / "shared/snapshots/store").glob("*/*.increment.qcow2"))) == len(fleet.guests)
        fleet.command("snapshot delete one-first")  # its child still needs its files
        for guest in fleet.guests:
            guest.keep_writing()  # these blocks are in no snapshot
        fleet.command(f"instance stop {STOPPED_GUEST} --force --wait")
        # The set of the first night is less than an hour old, so a timer would take it for tonight's.
        fleet.sql("UPDATE summaries SET content = JSON_SET(content, '$.copied_at_us', 1) WHERE name = 'offsite'")
        second.run(NIGHTLY)
        third.run(NIGHTLY)
    assert [(found["host"], found["snapshots"]) for found in sets_of(fleet)] == [(second.name, 5), (first.name, 3)]
    return shown


def take_snapshots(fleet, night):
    counts = {}
    for guest in fleet.guests:
        counts[guest.name] = guest.blocks.stop()
        fleet.command(f"snapshot create {guest.name} --name {guest.name}-{night} --wait")
    return counts


def sets_of(fleet):
    return json.loads(fleet.command("--json ctl offsite list"))["items"]


@pytest.fixture
def new_site(elsewhere, guests_before):
    """Steps 1 and 2 of the page."""
    with prepared_site() as site, inside(site), s3_server(elsewhere / "s3"):
        left_out = shutil.ignore_patterns("*.whl", *OF_NEW_CEPH)
        shutil.copytree(elsewhere / "fleet-site", site.inventory, ignore=left_out, dirs_exist_ok=True)
        images.build_wheel(site.inventory)
        checklist_site.write_inventory(site, checklist_site.PAGE, "2. Write the inventory")
        for host in site.hosts.values():
            shutil.copy(elsewhere / "key", host.path("/root"))
        yield site


def rebuild(site, *variables):
    """Return the exit status and the output."""
    [command] = blocks("lost-site.md", "Rebuild the fleet")
    options = " ".join(f"-e {variable}" for variable in variables)
    script = f"cd {checklist_site.ROOT}/deploy/ansible; {command.strip()} {options} > ~/rebuild.log 2>&1; echo $?"
    status = int(shell(site, f"set +e; {script}"))
    output = (site.folder / "rebuild.log").read_text()
    print(output[-6000:], flush=True)
    return status, " ".join(output.split())


def test_two_nights_reach_the_s3_server(guests_before):
    assert all(shown["blocks"] > 0 for shown in guests_before.values())


def test_guests_return_with_the_blocks_of_the_second_night(new_site, guests_before):
    def installed_files():
        return [host.run("ls -d /etc/sf/* /opt/sf/* 2>/dev/null || true") for host in new_site.hosts.values()]

    before = installed_files()
    status, output = rebuild(new_site, "sf_rebuild_old_hosts_off=true", "sf_offsite_password=wrong")
    assert status != 0
    assert "wrong password" in output
    status, output = rebuild(new_site)
    assert status != 0
    assert "Switch the old hosts off" in output
    assert installed_files() == before

    status, _ = rebuild(new_site, "sf_rebuild_old_hosts_off=true")

    assert status == 0
    [log_in] = blocks(checklist_site.TUTORIAL, "4. Log in")
    shell(new_site, log_in)
    fleet = ThreeHosts(new_site)
    with fleet.api:
        states = {instance.name: instance.state for instance in fleet.api.instances.list()}
        assert states == dict.fromkeys(guests_before, "running") | {STOPPED_GUEST: "stopped"}
        fleet.command(f"instance start {STOPPED_GUEST} --wait")
        for guest in fleet.guests:
            guest.find()
            shown = {"uuid": guest.uuid, "blocks": guest.blocks.moment(), "mac_address": guest.run(MAC_ADDRESS)}
            print(guest.name, shown, flush=True)
            assert shown == guests_before[guest.name]
        fleet.command("ctl verify-ledger")
        fleet.command("ctl audit-domains")
        assert json.loads(fleet.command("--json ctl get-config AUTO_EVACUATE"))["value"] == "true"

        fleet.command("ctl offsite fetch one-first")
        fleet.command("instance create older --snapshot one-first --wait")
        fleet.command("snapshot create one --name one-third --wait")
        fleet.hosts[0].run(". /etc/sf/admin.sh; fleet ctl offsite run")
        assert [found["snapshots"] for found in sets_of(fleet)] == [7, 5, 3]
        wait_until(lambda: fleet.hosts[1].run("ls /var/lib/sf/blobs/images", check=False), "h1 copies the images")

    status, output = rebuild(new_site, "sf_rebuild_old_hosts_off=true")
    assert status != 0
    assert "fleet is installed on c1, h1, h2" in output
