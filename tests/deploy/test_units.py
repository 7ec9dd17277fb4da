"""The units under systemd/: validity, sandboxing and restart policy."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.deploy.roots import REPOSITORY
from tests.provision import SYSTEMD_ANALYZE, required

pytestmark = pytest.mark.system

UNITS = REPOSITORY / "systemd"
DAEMONS = ("sf-api", "sf-reconciler", "sf-resources", "sf-worker")
# Of 100, as `systemd-analyze security` counts; an unprotected service has 96.
EXPOSURE_MAX = 16
DEVICES = ("PrivateDevices", "DevicePolicy", "DeviceAllow")


def settings(unit: Path) -> list[tuple[str, str, str]]:
    """(section, key, value) of each line, repeated keys included."""
    found, section = [], ""
    for line in unit.read_text().splitlines():
        if line.startswith("["):
            section = line.strip("[]")
        elif line and not line.startswith("#"):
            key, _, value = line.partition("=")
            found.append((section, key, value))
    return found


@pytest.fixture(scope="module")
def analyze() -> str:
    return str(required(SYSTEMD_ANALYZE).path)


@pytest.fixture
def image(tmp_path: Path) -> Path:
    """A minimal root for verification: the units and their commands."""
    units = tmp_path / "etc/systemd/system"
    units.mkdir(parents=True)
    for unit in UNITS.iterdir():
        shutil.copy(unit, units)
    # Copy the standard units that ours depend on from this machine.
    (tmp_path / "usr/lib/systemd").mkdir(parents=True)
    shutil.copytree("/usr/lib/systemd/system", tmp_path / "usr/lib/systemd/system", symlinks=True)
    commands = tmp_path / "opt/sf/venv/bin"
    commands.mkdir(parents=True)
    for daemon in DAEMONS:
        (commands / daemon).write_text("#!/bin/sh\n")
        (commands / daemon).chmod(0o755)
    return tmp_path


def verify(analyze: str, image: Path, unit: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [analyze, "verify", f"--root={image}", unit], capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.parametrize("unit", [*(f"{daemon}.service" for daemon in DAEMONS), "sf.target"])
def test_systemd_accepts_unit_without_warnings(analyze: str, image: Path, unit: str) -> None:
    done = verify(analyze, image, unit)

    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_verification_finds_misspelled_directive_and_missing_command(analyze: str, image: Path) -> None:
    unit = image / "etc/systemd/system/sf-api.service"
    unit.write_text(unit.read_text().replace("WatchdogSec=", "WatchdogSecs="))
    (image / "opt/sf/venv/bin/sf-worker").unlink()

    assert "WatchdogSecs" in verify(analyze, image, "sf-api.service").stderr
    assert verify(analyze, image, "sf-worker.service").returncode != 0


@pytest.mark.parametrize("daemon", DAEMONS)
def test_sandbox_exposure_score_is_low(analyze: str, daemon: str) -> None:
    command = [analyze, "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", str(UNITS / f"{daemon}.service")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 0, done.stdout[-2000:]


@pytest.mark.parametrize("daemon", DAEMONS)
def test_unit_restarts_forever_with_delay(daemon: str) -> None:
    """With the database down at boot the service restarted so fast that systemd left it dead."""
    found = {(section, key): value for section, key, value in settings(UNITS / f"{daemon}.service")}

    assert found["Unit", "StartLimitIntervalSec"] == "0"
    assert found["Service", "Restart"] == "always"
    # One attempt takes at most their sum, so the daemon is back within a minute of its dependency.
    assert int(found["Service", "RestartSec"]) >= 2
    assert int(found["Service", "RestartSec"]) + int(found["Service", "TimeoutStartSec"]) <= 60


@pytest.mark.parametrize("daemon", DAEMONS)
def test_kernel_kills_guests_first_and_a_killed_program_does_not_stop_its_daemon(daemon: str) -> None:
    found = settings(UNITS / f"{daemon}.service")

    assert ("Service", "OOMScoreAdjust", "-900") in found
    assert ("Service", "OOMPolicy", "continue") in found


def test_each_unit_of_the_roles_that_always_runs_outlasts_the_guests() -> None:
    units = [unit.read_text() for unit in REPOSITORY.glob("deploy/ansible/roles/*/*/*.service*")]
    lasting = [unit for unit in units if "\nRestart=always\n" in unit]

    assert lasting
    assert [unit for unit in lasting if "\nOOMScoreAdjust=-900\n" not in unit] == []


def test_api_may_keep_the_connections_of_ten_thousand_nodes() -> None:
    found = {key: value for _, key, value in settings(UNITS / "sf-api.service")}

    assert int(found["LimitNOFILE"]) > 3 * 10_000


def test_four_units_share_one_sandbox() -> None:
    """All daemons are equally trusted. The next test covers device access."""
    own = {"ExecStartPre", "ExecStart", "TimeoutStopSec", "PrivateUsers", "InaccessiblePaths", *DEVICES}
    exceptions = {("sf-api", "SystemCallFilter", "setpriority"), ("sf-worker", "SystemCallFilter", "@chown")}
    shared = [
        [
            (key, value)
            for section, key, value in settings(UNITS / f"{daemon}.service")
            if section == "Service" and key not in own and (daemon, key, value) not in exceptions
        ]
        for daemon in DAEMONS
    ]

    assert all(found == shared[0] for found in shared)


@pytest.mark.parametrize("daemon", DAEMONS)
def test_daemon_sees_no_devices_except_measured_gpus(daemon: str) -> None:
    """With its GPU devices hidden, the machine would appear to have none."""
    found = [(key, value) for _, key, value in settings(UNITS / f"{daemon}.service") if key in DEVICES]
    gpus = [("DevicePolicy", "closed"), ("DeviceAllow", "char-nvidia* rw")]

    assert found == (gpus if daemon == "sf-resources" else [("PrivateDevices", "yes")])


def test_no_instance_runs_in_cgroup_that_unit_kills() -> None:
    """Updating the agent killed the instances. A worker's group is killed whole, so it must start none itself."""
    found = settings(UNITS / "sf-worker.service")

    assert ("Service", "KillMode", "mixed") in found
    assert not [value for _, key, value in found if key in {"Delegate", "Slice"}]


@pytest.mark.parametrize("unit", sorted(UNITS.iterdir()), ids=lambda unit: unit.name)
def test_every_block_of_directives_has_comment(unit: Path) -> None:
    explained = False
    for line in unit.read_text().splitlines():
        if line.startswith("#"):
            explained = True
        elif not line or line.startswith("["):
            explained = False
        else:
            obvious = line.split("=")[0] in {"Description", "ExecStart", "WantedBy"}
            assert explained or obvious, line
