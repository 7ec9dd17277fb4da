"""Screenshots and keys of adopted guests on real QEMU. Like the guests of earlier releases, they run without VNC."""

import io
from contextlib import closing

import pytest
from PIL import Image

from fleet.model.console.display import NoScreen
from fleet.model.domains.driver_errors import HypervisorError
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.servers import wait_until
from tests.support.guests.screen_text import screen_text, vga_font

pytestmark = pytest.mark.system

GUEST = """
<domain type='qemu'>
  <name>shown</name><memory unit='MiB'>16</memory><os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>{video}</devices>
</domain>
"""
THREE_HEADS = "<video><model type='vga'/></video><video><model type='virtio' heads='2'/></video>"


@pytest.fixture
def driver(libvirt_host, host_packages, tmp_path):
    load_binding(host_packages)
    (tmp_path / "guests").mkdir()
    return open_driver(libvirt_host.uri, tmp_path)


@pytest.fixture
def domain(request, driver, libvirt_host, host_packages):
    with closing(load_binding(host_packages).open(libvirt_host.uri)) as connection:
        domain = connection.defineXML(GUEST.format(video=request.param))
        try:
            domain.create()
            driver.adopt(domain.UUIDString(), "shown", "system")
            yield domain
        finally:
            if domain.isActive():
                domain.destroy()
            domain.undefine()


@pytest.mark.parametrize("domain", [THREE_HEADS], ids=["three heads"], indirect=True)
def test_each_head_has_its_picture_until_the_guest_stops(driver, domain, host_packages):
    uuid = domain.UUIDString()

    def text(head):
        return screen_text(Image.open(io.BytesIO(driver.screenshot(uuid, head))), vga_font(host_packages))

    wait_until(lambda: "No bootable device" in text(1), seconds=120, what="the BIOS gives up")
    assert "No bootable device" not in text(3)
    with pytest.raises(HypervisorError, match="no head 4; its last is 3"):
        driver.screenshot(uuid, 4)
    keyboard = driver.open_keyboard(uuid)
    keyboard.press((1,), 10)

    domain.suspend()
    assert "No bootable device" in text(1)
    with pytest.raises(HypervisorError, match="is paused"):
        keyboard.press((1,), 10)

    domain.destroy()
    with pytest.raises(HypervisorError, match="does not run"):
        driver.screenshot(uuid, 1)
    with pytest.raises(HypervisorError, match="does not run"):
        driver.open_keyboard(uuid)


@pytest.mark.parametrize("domain", [""], ids=["no video"], indirect=True)
def test_guest_without_a_display_says_so(driver, domain):
    assert driver.screenshot(domain.UUIDString(), 1) is NoScreen.NO_DISPLAY
    assert driver.open_keyboard(domain.UUIDString()) is NoScreen.NO_DISPLAY
