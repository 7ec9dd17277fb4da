"""A system that its user installs from a CD-ROM, on RBD.

It has no seed and no serial console: all goes by its screen.
"""

import contextlib
from collections.abc import Iterator

import pytest

from fleet.client import Client
from fleet.trial.embedded_hosts import power_switch
from tests.servers import wait_until
from tests.soak.installer_cdrom import EJECT_PROMPT, FAILURE, NAME_PROMPT, ROOT_PASSWORD, installer_cdrom, kernel_font
from tests.support.guests.screen_text import vga_font
from tests.support.guests.text_console import WAIT_SECONDS_MAX, TextConsole
from tests.support.guests.vnc_viewer import viewing
from tests.support.programs.trial import Trial, running_trial

pytestmark = [pytest.mark.timeout(5400), pytest.mark.usefixtures("ceph_packages")]

WAIT = f"--wait --wait-seconds {WAIT_SECONDS_MAX}"
TYPED_NAME = "by-hand"  # the guest can learn it only from its keyboard


@contextlib.contextmanager
def screen_of_box(trial: Trial, font: dict[bytes, str]) -> Iterator[TextConsole]:
    with Client(trial.url, key=(trial.state / "admin.key").read_text()) as client:
        token = client.token()
    with viewing(trial.url, token, "box") as viewer:
        yield TextConsole(viewer, font)


def log_in(screen: TextConsole) -> None:
    screen.answer(f"{TYPED_NAME} login:", "root")
    screen.answer("Password:", ROOT_PASSWORD)


def lose_host_b(trial: Trial) -> None:
    trial.fleet("ctl set-config NODE_METRICS_MAX_AGE_SECONDS 75")  # a node sends a sample each minute
    trial.fleet("ctl set-config AUTO_EVACUATE true")
    trial.fleet("ctl set-config FENCE_AFTER_SECONDS 10")
    assert power_switch.freeze(trial.state, "host-b", frozen=True)

    def runs_on_host_a() -> bool:
        shown = trial.fleet("instance show box")
        return (shown["node"], shown["state"]) == ("host-a", "running")

    wait_until(runs_on_host_a, seconds=WAIT_SECONDS_MAX, what="the evacuation", poll_seconds=5)
    assert not power_switch.is_on(trial.state, "host-b")


@pytest.mark.parametrize("firmware", ["bios", "uefi"])
def test_installed_system_survives_a_restore_and_the_loss_of_its_host(host_packages, hosts_folder, firmware):
    """With UEFI, only the boot entry in the guest's variables finds the system."""
    cdrom = installer_cdrom()
    font = kernel_font() if firmware == "uefi" else vga_font(host_packages)
    with running_trial(hosts_folder, "--ceph") as trial:
        trial.fleet(f"image add installer {cdrom}")
        options = f"--cdrom installer --disk 2G --memory 512M --firmware {firmware} --node host-b --pool ceph"
        trial.fleet(f"instance create box {options} {WAIT}")

        with screen_of_box(trial, font) as screen:
            screen.answer(NAME_PROMPT, TYPED_NAME)
            assert screen.shows(f"{EJECT_PROMPT}|{FAILURE}").group() == EJECT_PROMPT, screen.text()
            screen.save_picture(f"installer-{firmware}")
            trial.fleet(f"instance cdrom eject box {WAIT}")  # the installer has locked the tray
            screen.answer(EJECT_PROMPT, "")
            log_in(screen)  # the guest's own reboot keeps the connection
            screen.shows(":~#")
            screen.save_picture(f"first-login-{firmware}")

            assert screen.run("findmnt -no source /") == "/dev/vda3"
            assert screen.run("lsblk -dnro name").split() == ["sr0", "sr1", "vda"]  # so it has no seed
            assert screen.run("blkid /dev/sr? | wc -l") == "0"
            assert ("efi" in screen.run("ls /sys/firmware").split()) == (firmware == "uefi")
            screen.run("echo saved >note; sync")
            trial.fleet(f"snapshot create box --name installed {WAIT}")
            screen.run("echo later >note; sync")

        trial.fleet(f"instance stop box --force {WAIT}")
        trial.fleet(f"instance restore box --snapshot installed {WAIT}")
        trial.fleet(f"instance start box {WAIT}")
        with screen_of_box(trial, font) as screen:
            log_in(screen)
            assert screen.run("cat note") == "saved"
            screen.run("echo newest >note; sync")  # no snapshot has it
        trial.fleet(f"instance cdrom insert box installer {WAIT}")

        lose_host_b(trial)
        with screen_of_box(trial, font) as screen:
            log_in(screen)  # the disk boots before the CD-ROM
            assert screen.run("cat note") == "newest"
            screen.run("until ip route | grep default; do sleep 1; done")  # its card has kept its name
            assert screen.run("blkid -o value -s LABEL /dev/sr?") == "INSTALLER"
            screen.save_picture(f"after-host-loss-{firmware}")
        trial.fleet("ctl verify-ledger")
