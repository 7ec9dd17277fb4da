"""Screens and CD-ROMs of confined guests. `conftest.py` checks afterwards that AppArmor has denied nothing."""

import base64
import contextlib
import io
from collections.abc import Iterator
from pathlib import Path

import pytest
from PIL import Image
from websockets.exceptions import ConnectionClosed

from fleet.client import Client
from tests.deploy.site import inside
from tests.lab.guests import Guest, created, deleted_afterwards
from tests.lab.lab import Lab, wait_for
from tests.provision import GRUB_CDROM, required
from tests.support.guests.screen_text import screen_text, vga_font
from tests.support.guests.text_console import TextConsole
from tests.support.guests.vnc_viewer import viewing

STAGE = "nfs"
LABELS = {"first": "FIRST_CD", "second": "OTHER_CD"}  # each as long as GRUB's own
GRUB_LABEL = b"ISOIMAGE"


@pytest.fixture(scope="module")
def font(host_packages):
    return vga_font(host_packages)


@pytest.fixture(scope="module")
def cdroms(lab):
    """Two copies of GRUB's CD-ROM, with different labels."""
    original = Path(required(GRUB_CDROM).path).read_bytes()
    with contextlib.ExitStack() as undo:
        for name, label in LABELS.items():
            lab.control.path(f"/root/{name}.iso").write_bytes(original.replace(GRUB_LABEL, label.encode(), 1))
            lab.fleet(f"image add {name} /root/{name}.iso")
            undo.callback(lab.fleet, f"image remove {name}")
        yield


@contextlib.contextmanager
def screen_of(guest: Guest, font: dict[bytes, str]) -> Iterator[TextConsole]:
    control = guest.lab.control
    url = f"https://{control.address}:13000"
    ca_file = control.path("/etc/sf/tls/ca.pem")
    with (
        inside(guest.lab.site),
        Client(url, key=control.run("cat /var/lib/sf/admin.key"), ca_file=ca_file) as client,
        viewing(url, client.token(), guest.uuid, ca_file) as viewer,
    ):
        yield TextConsole(viewer, font)


def screenshot(lab: Lab, name: str) -> Image.Image:
    encoded = lab.fleet(f"instance screenshot {name} /root/screen.png >/dev/null && base64 /root/screen.png")
    return Image.open(io.BytesIO(base64.b64decode(encoded)))


def listening_sockets(guest: Guest, machine) -> list[str]:
    owner = f"pid={guest.qemu_pid(machine)},"
    return [line for line in machine.run("ss -Hlntup").splitlines() if owner in line]


def open_cdroms(guest: Guest, machine) -> list[str]:
    files = machine.run(f"readlink /proc/{guest.qemu_pid(machine)}/fd/*", check=False).splitlines()
    return [file for file in files if file.endswith(".iso")]


def grub_reads(screen: TextConsole, cdrom: str) -> None:
    """GRUB forgets what it has read after two seconds, and the typing takes longer."""
    screen.answer("grub>", "clear")
    screen.shows(r"\A\s*grub>\Z")
    screen.answer("grub>", "ls (cd)")
    screen.shows(LABELS[cdrom])


def test_keys_screenshot_and_screen_reach_a_confined_guest(lab, font):
    with created(lab, "web", "--node h2") as web:
        web.wait_for_boot()
        web.assert_confined_kvm(lab.h2)

        lab.fleet("instance keys web --interval 200 --text 'echo Keys_1 | tee /tmp/typed' enter")
        wait_for(lambda: web.run("cat /tmp/typed", check=False) == "Keys_1", "the shell runs the typed command")
        wait_for(lambda: "\nKeys_1\n" in screen_text(screenshot(lab, "web"), font), "a screenshot shows its output")

        with screen_of(web, font) as screen:
            assert screen.run("cat /proc/sys/kernel/random/boot_id") == web.boot_id()
            assert listening_sockets(web, lab.h2) == []
            screen.save_picture("lab-tiny")


@pytest.mark.usefixtures("cdroms")
@pytest.mark.parametrize("pool", ["default", "bulk"], ids=["nfs", "local"])
def test_guest_migrates_with_its_cdrom_and_an_open_screen_and_changes_the_cdrom(lab, font, pool):
    with deleted_afterwards(lab, "box"):
        lab.complete(f"instance create box --cdrom first --memory 128M --disk 1G --pool {pool} --node h2")
        box = Guest(lab, "box")
        box.assert_confined_kvm(lab.h2)
        with screen_of(box, font) as screen:
            screen.shows("GNU GRUB")
            screen.viewer.type("c")
            screen.answer("grub>", "echo before")
            screen.shows("\nbefore\n")

            lab.complete("instance migrate box --to h1")

            with pytest.raises(ConnectionClosed):
                screen.shows("the old connection stays")
        box.assert_confined_kvm(lab.h1)

        with screen_of(box, font) as screen:
            screen.shows("\nbefore\n")
            grub_reads(screen, "first")

            lab.complete("instance cdrom eject box")
            assert open_cdroms(box, lab.h1) == []

            lab.complete("instance cdrom insert box second")
            assert len(open_cdroms(box, lab.h1)) == 1
            lab.fleet("instance keys box ctrl-alt-del")  # SeaBIOS cannot read a CD-ROM that came after its start
            screen.shows("GNU GRUB")
            screen.viewer.type("c")
            grub_reads(screen, "second")
            screen.save_picture(f"lab-changed-cdrom-{pool}")

            lab.complete("snapshot create box --name with-cdrom")  # libvirt writes the guest's profile anew
            [snapshot] = lab.json("snapshot list --instance box")["items"]
            lab.fleet(f"snapshot delete {snapshot['uuid']}")
            grub_reads(screen, "second")

        lab.complete("instance cdrom eject box")
        lab.complete("instance migrate box --to h2")

        box.assert_confined_kvm(lab.h2)
        assert open_cdroms(box, lab.h2) == []
        assert LABELS["second"] in screen_text(screenshot(lab, "box"), font)
