"""A secret that is sealed to PCR 7 under Secure Boot unseals after each operation, in `fleet run`.

The tests of a storage share a guest, and each seals a new secret, so an outdated state fails them. A boot is what takes
time; no test needs more than one of its own. Any selection runs, such as `-k "rbd and evacuation"`.
"""

import os
import subprocess
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.config.shell_file import write_shell_file
from fleet.storage.home import TPM_STATE
from fleet.storage.rbd.names import NVRAM
from fleet.trial.embedded_hosts import nodes, power_switch
from tests.provision import MARIADB_DUMP, RESTIC, required
from tests.servers import fresh_database, wait_until
from tests.support.guests.signed_guest import MEMORY_MB, REFUSED_KERNEL, write_signed_disk
from tests.support.guests.ssh_guest import SshGuest
from tests.support.programs.trial import SECONDS_MAX, Trial, running_trial

pytestmark = pytest.mark.timeout(1200)

STORAGES = {"shared-folder": ["--shared-storage"], "local-folder": [], "rbd": ["--ceph"]}
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


@dataclass
class Site:
    trial: Trial
    storage: str

    def complete(self, words: str) -> None:
        self.trial.fleet(f"{words} --wait")

    def create(self, name: str, options: str) -> None:
        key = f"--ssh-key {self.trial.key}.pub"
        self.complete(f"instance create {name} --memory {MEMORY_MB}M --disk 1G --label kind=real {key} {options}")

    @contextmanager
    def deleting(self, name: str) -> Iterator[None]:
        try:
            yield
        finally:
            self.complete(f"instance delete {name}")

    def pool_has(self, guest: SshGuest, secret: str) -> bool:
        """swtpm does not encrypt its state."""
        if self.storage != "rbd":
            return secret.encode() in (self.trial.state / "hosts" / nodes.SHARED / guest.uuid / TPM_STATE).read_bytes()
        rbd = [self.trial.state / "ceph/bin/rbd", "-c", self.trial.state / "ceph/admin.conf", "--pool", "vms"]
        names = subprocess.check_output([*rbd, "ls"], text=True, timeout=SECONDS_MAX).split()
        copies = [name for name in names if guest.uuid in name and NVRAM in name and "draft" not in name]
        with suppress(subprocess.CalledProcessError):  # a newer copy has just replaced it
            packed = subprocess.check_output([*rbd, "export", "--no-progress", max(copies), "-"], timeout=SECONDS_MAX)
            return secret.encode() in zlib.decompress(packed)
        return False


@pytest.fixture(scope="module", params=STORAGES)
def site(request, host_packages, mariadb):
    """The off-site copy needs MariaDB."""
    if request.param == "rbd":
        request.getfixturevalue("ceph_packages")
    with (
        tempfile.TemporaryDirectory(prefix="fleet-hosts-", dir="/tmp") as name,  # short enough for libvirt's sockets
        fresh_database(mariadb) as url,
        running_trial(Path(name), "--database-url", url, *STORAGES[request.param]) as trial,
    ):
        trial.fleet(f"image add signed {write_signed_disk(Path(name, 'signed.raw'), host_packages)}")
        yield Site(trial, request.param)
        trial.fleet("ctl verify-ledger")


@pytest.fixture(scope="module")
def shared_guest(site):
    site.create("vault", "--image signed --firmware secure --tpm")
    return site.trial.guest("vault")


@pytest.fixture
def vault(site, shared_guest):
    """It runs, whatever an earlier test has left."""
    if shared_guest.shown()["state"] == "stopped":
        site.complete("instance start vault")
    shared_guest.connect()
    return shared_guest


def seal(guest: SshGuest) -> str:
    secret = f"secret-{uuid4().hex}"
    assert guest.run(f"secure-boot && seal {secret}") == "on"
    return secret


def unseal(guest: SshGuest) -> str:
    guest.connect()
    assert guest.run("secure-boot") == "on"
    return guest.run("unseal")


def other_node(guest: SshGuest) -> str:
    (other,) = set(nodes.NAMES) - {guest.shown()["node"]}
    return other


def test_live_migration(site, vault):
    secret = seal(vault)
    boot_id = vault.run(BOOT_ID)

    site.complete(f"instance migrate vault --to {other_node(vault)}")

    assert unseal(vault) == secret
    assert vault.run(BOOT_ID) == boot_id


def test_disk_move(site, vault):
    """The guest returns to its pool. The evacuation then shows that its copy is kept there again."""
    secret = seal(vault)

    for pool in (nodes.BULK, vault.shown()["pool"]):
        site.complete(f"instance disk move vault root --pool {pool}")

        assert unseal(vault) == secret


def test_evacuation(site, vault):
    secret = seal(vault)
    dead = vault.shown()["node"]
    survivor = other_node(vault)
    restore = ""
    if site.storage == "local-folder":
        site.complete("snapshot create vault --name before-the-cut")
        restore = "--restore"
    else:
        wait_until(lambda: site.pool_has(vault, secret), seconds=SECONDS_MAX, what="the pool's copy", poll_seconds=1)

    site.trial.fleet("ctl set-config NODE_METRICS_MAX_AGE_SECONDS 75")  # a node sends a sample each minute
    assert power_switch.switch(site.trial.state, dead, on=False)
    try:
        wait_for_node(site, dead, "missing")
        site.complete(f"node evacuate {dead} --fenced {restore}")
    finally:
        site.trial.fleet("ctl unset-config NODE_METRICS_MAX_AGE_SECONDS")
        assert power_switch.switch(site.trial.state, dead, on=True)

    assert vault.shown()["node"] == survivor
    assert unseal(vault) == secret
    wait_for_node(site, dead, "active")
    site.trial.fleet(f"node uncordon {dead}")


def wait_for_node(site: Site, name: str, state: str) -> None:
    def has_state() -> bool:
        return site.trial.fleet(f"node show {name}")["state"] == state

    wait_until(has_state, seconds=SECONDS_MAX, what=f"{name} is {state}", poll_seconds=2)


def test_stopped_migration(site, vault):
    """After the evacuation, the destination is the node that died with an older state."""
    secret = seal(vault)

    site.complete("instance stop vault")
    site.complete(f"instance migrate vault --to {other_node(vault)}")
    site.complete("instance start vault")

    assert unseal(vault) == secret


def test_snapshot_and_restore(site, vault):
    secret = seal(vault)
    site.complete("snapshot create vault --name sealed")
    assert unseal(vault) == secret
    later_secret = seal(vault)
    assert unseal(vault) == later_secret

    site.complete("instance stop vault")
    site.complete("instance restore vault --snapshot sealed")
    site.complete("instance start vault")

    assert unseal(vault) == secret


def test_fork(site, vault):
    secret = seal(vault)

    site.complete("instance fork vault --name twin")

    with site.deleting("twin"):
        twin = site.trial.guest("twin")
        assert unseal(twin) == secret
        seal(twin)
        assert unseal(vault) == secret


def test_off_site_copy(site, vault, tmp_path, monkeypatch):
    for need in (MARIADB_DUMP, RESTIC):
        program = required(need)
        monkeypatch.setenv("LD_LIBRARY_PATH", program.library_path, prepend=os.pathsep)
        monkeypatch.setenv("PATH", str(program.path.parent), prepend=os.pathsep)
    restic = {
        "RESTIC_REPOSITORY": f"{tmp_path}/repository",
        "RESTIC_CACHE_DIR": f"{tmp_path}/cache",
        "RESTIC_PASSWORD": "of the test",
    }
    (site.trial.state / "secrets").mkdir()
    write_shell_file(site.trial.state / "secrets/offsite", restic)
    config = f"--config {site.trial.state}/config"
    secret = seal(vault)
    site.complete("snapshot create vault --name off-site")
    folder = site.trial.state / "snapshots" / site.trial.fleet("snapshot show off-site")["uuid"]
    site.trial.fleet(f"ctl offsite init {config}")
    site.trial.fleet(f"ctl offsite run {config}")
    site.trial.fleet("snapshot delete off-site")
    wait_until(lambda: not folder.exists(), seconds=SECONDS_MAX, what="the end of the snapshot's files")

    def is_fetched() -> bool:
        """For about two minutes after a delete, the store refuses to take the same files again."""
        try:
            site.trial.fleet(f"ctl offsite fetch off-site {config}")
        except AssertionError as refusal:
            if "being removed" not in str(refusal):
                raise
            return False
        return True

    wait_until(is_fetched, seconds=SECONDS_MAX, what="the fetch", poll_seconds=10)

    site.create("heir", f"--snapshot off-site --node {other_node(vault)}")
    with site.deleting("heir"):
        assert unseal(site.trial.guest("heir")) == secret


def test_other_pcr_7_does_not_unseal(site, vault):
    seal(vault)

    vault.run(f"TPM2TOOLS_TCTI=device:/dev/tpmrm0 tpm2 pcrextend 7:sha256={'0' * 64}")

    refusal = vault.run("unseal 2>&1 || true")
    site.complete("instance stop vault")  # only a boot resets the PCR

    assert "a policy check failed" in refusal


def test_sleep(site):
    site.create("sleeper", "--image signed --firmware secure --tpm --sleep-after 20s")
    with site.deleting("sleeper"):
        sleeper = site.trial.guest("sleeper")
        secret = seal(sleeper)
        boot_id = sleeper.run(BOOT_ID)

        wait_until(lambda: sleeper.shown()["state"] == "sleeping", seconds=SECONDS_MAX, what="sleep", poll_seconds=2)
        site.complete("instance start sleeper")

        assert unseal(sleeper) == secret
        assert sleeper.run(BOOT_ID) == boot_id


def test_unsigned_kernel_does_not_boot(site, host_packages, tmp_path):
    def console() -> str:
        return site.trial.fleet("instance console unsigned")["content"]

    disk = write_signed_disk(tmp_path / "unsigned.raw", host_packages, is_kernel_signed=False)
    site.trial.fleet(f"image add unsigned {disk}")

    site.create("unsigned", "--image unsigned --firmware secure")

    with site.deleting("unsigned"):
        wait_until(lambda: REFUSED_KERNEL in console(), seconds=SECONDS_MAX, what="GRUB's refusal", poll_seconds=2)
        assert "FLEET-UP" not in console()
