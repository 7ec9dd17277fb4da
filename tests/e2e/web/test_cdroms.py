"""From the page of an ISO to its ejection, on a simulated node."""

import pytest

from fleet.client import Client
from tests.support.guests.cdroms import boot_cdrom
from tests.support.programs.browser import open_page
from tests.support.programs.preset_plane import NO_CACHE, preset_plane

pytestmark = pytest.mark.system

NODE = {"name": "a", "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 100}


@pytest.fixture
def plane(tmp_path, redis_url):
    with preset_plane(tmp_path / "var", NO_CACHE, simulated=[NODE], redis_url=redis_url) as running:
        yield running


@pytest.fixture
def client(plane):
    with Client.from_env(environ={"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(plane.state / "admin.key")}) as admin:
        yield admin


@pytest.fixture
def page(plane, tmp_path):
    (tmp_path / "browser").mkdir()
    with open_page(plane.url, tmp_path / "browser") as opened:
        opened.sign_in("system", (plane.state / "admin.key").read_text().strip())
        yield opened


def confirm(page, button, outcome, drive_buttons):
    """Return at the top of the page, once it offers these actions for the drives."""
    page.activate(button)
    page.sees(outcome)
    page.activate("Close")
    offered = "$$('main button:not([aria-disabled])').map((button) => button.innerText)"
    page.wait_for(f"!$('dialog') && {offered}.filter((text) => /CD-ROM|Eject/.test(text)).join() === '{drive_buttons}'")
    page.run("$('main').focus()")


def test_change_to_secure_boot_asks_for_new_variables(page, client):
    box = client.instances.create("box", cpus=1, memory_mb=64, disk_gb=1).wait()
    page.visit(f"instances/{box.uuid}")

    page.activate("Update")
    page.activate("Virtual hardware")
    page.choose("Firmware", "secure")
    page.sees("is required for Secure Boot")
    page.toggle("New UEFI variables")
    page.sees("This changes its firmware, UEFI variables.")
    page.activate("Update")
    page.activate("Close")

    page.sees("new UEFI variables")


def test_installation_from_an_iso(page, client, tmp_path):
    (tmp_path / "installer.iso").write_bytes(boot_cdrom("installer"))
    client.images.add("installer", str(tmp_path / "installer.iso"))
    page.visit("images/installer")

    page.activate("Create instance")
    page.fill("Name", "box")
    page.activate("CD-ROMs and devices")
    page.choose("Firmware", "uefi")
    page.choose("Network card", "vmxnet3")
    page.fill("Serial number", "<b>42")
    page.sees("It fits.")
    assert page.texts("[name=image] option") == ["None is available"]
    page.activate("Create")
    page.open_tab("Events")
    page.sees("The guest was created")
    box = client.instances.get("box")
    assert (box.cdroms, box.disk_gb) == (["installer"], 20)
    chosen = {"firmware": "uefi", "nic_model": "vmxnet3", "serial": "<b>42", "seed": False, "tablet": True}
    assert box.virtual_hardware.items() >= chosen.items()
    page.open_tab("Details")
    page.sees("<b>42")
    assert page.fits()

    client.instances.stop(box).wait()
    page.open_tab("Disks")
    page.sees("Start from CD-ROM")
    page.activate("Start from CD-ROM")
    confirm(page, "Start", "The guest has started", "Change CD-ROM,Eject,Insert CD-ROM")

    page.activate("Insert CD-ROM")
    page.choose("CD-ROM", "installer")
    confirm(page, "Insert", "The drive was changed", "Change CD-ROM,Eject,Change CD-ROM,Eject")
    page.activate("Eject")
    confirm(page, "Eject", "The drive was changed", "Insert CD-ROM,Change CD-ROM,Eject")
    assert client.instances.get(box).cdroms == ["", "installer"]

    page.open_tab("Details")
    page.sees("a tablet")
    page.activate("Update")
    page.activate("Virtual hardware")
    page.choose("Disk bus", "sata")
    page.toggle("Tablet")
    page.sees("This changes its disk bus")
    page.activate("Update")
    page.wait_for("!$('main').textContent.includes('a tablet')")
    assert client.instances.get(box).virtual_hardware["tablet"] is False
    page.activate("Close")
    page.open_tab("Summary")
    page.sees("disk bus sata, no tablet")
