"""The web console's screen in Chromium, with the trial's real guests. tests/e2e/web/test_screen.py is shorter."""

import os
import re
import signal
import struct
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import psutil
import pytest

from fleet.trial.embedded_hosts import tiny
from fleet.trial.embedded_hosts.apt import STEP_SECONDS_MAX, Apt, output
from tests.provision import GRUB_CDROM, MEMTEST_CDROM, required
from tests.servers import wait_until
from tests.support.guests.screen_text import vga_font
from tests.support.guests.vnc_viewer import viewing
from tests.support.programs.browser import WAIT_SECONDS, Page
from tests.support.programs.trial import Trial
from tests.support.programs.web_screen import CANVAS, LIVE, WebScreen, signed_in
from tests.user_shell import download_environment

pytestmark = pytest.mark.timeout(1200)

PROMPT = "web:~# "
USB_MODULES = ("xhci-pci", "uhci-hcd", "ehci-pci", "usbhid", "hid-generic")
INPUT_EVENT = struct.Struct("16xHHi")  # Linux's: type, code, value
EV_KEY = 1
EV_ABS = 3
BTN_LEFT = 0x110
TABLET_MAX = 0x7FFF


@pytest.fixture
def page(trial: Trial, tmp_path: Path) -> Iterator[Page]:
    with signed_in(trial, tmp_path, width=1280) as tab:
        yield tab


@pytest.fixture
def font(host_packages: Path) -> dict[bytes, str]:
    return vga_font(host_packages)


def answers(screen: WebScreen, word: str) -> None:
    """Keys reach the shell, and its output comes back."""
    screen.enter(PROMPT, f"echo {word}")
    screen.shows(f"\n{word}\n")


def test_screen_follows_its_guest_through_every_restart(trial: Trial, page: Page, font) -> None:
    guest = trial.create("web", "")
    screen = WebScreen(page, guest.uuid, font)
    answers(screen, "first")

    screen.mark_connection()
    screen.click("Ctrl-Alt-Del")
    wait_until(lambda: "first" not in screen.text(), seconds=WAIT_SECONDS, what="the reboot")
    answers(screen, "rebooted")
    assert screen.is_marked_connection()  # QEMU is the same

    screen.click("Reset")
    page.sees("This cuts the power")
    page.activate("Reset")
    screen.await_new_connection()
    answers(screen, "reset")
    assert "rebooted" not in screen.text()

    screen.mark_connection()
    trial.fleet("instance stop web --wait")
    page.sees("Waiting to connect: the guest is stopped")
    screen.save_window("stopped")
    trial.fleet("instance start web --wait")
    screen.await_new_connection()
    answers(screen, "started")

    screen.click("Type text")
    page.fill("Text", 'echo "$((6 * 7))_#{A}"')
    page.toggle("Press Enter")
    screen.save_window("type-text")
    page.activate("Type")
    screen.shows("\n42_#{A}\n")
    screen.await_focus()
    screen.click("Type text")
    page.fill("Text", "grüß")
    page.sees("US keyboard")
    page.activate("Type")
    page.wait_for("$('dialog .bad:not(:empty)')")
    screen.save_window("type-text-refused")
    page.press("Escape")

    with viewing(trial.url, page.run("JSON.parse(sessionStorage['fleet.console']).token"), guest.uuid):
        page.sees("No screen: another connection has taken")


def test_screen_outlasts_an_api_that_dies_or_hangs(trial: Trial, page: Page, font) -> None:
    screen = WebScreen(page, trial.create("web", "").uuid, font)
    answers(screen, "first")
    api = psutil.Process(int((trial.state / "pid/sf-api.pid").read_text()))

    screen.mark_connection()
    for worker in api.children():  # sf-api replaces them
        worker.kill()
    screen.await_new_connection()
    answers(screen, "killed")

    screen.mark_connection()
    family = [api, *api.children()]
    try:
        for process in family:
            process.send_signal(signal.SIGSTOP)
        page.wait_for("$('.screen').innerText.includes('the screen does not answer')")
    finally:
        for process in reversed(family):
            process.send_signal(signal.SIGCONT)
    screen.await_new_connection()
    answers(screen, "continued")


def test_idle_screen_stays_and_hidden_tab_gets_no_pictures(trial: Trial, page: Page, font) -> None:
    guest = trial.create("web", "")
    screen = WebScreen(page, guest.uuid, font)
    answers(screen, "first")
    guest.run(r"printf '\033[?25lno cursor' >/dev/tty1")
    screen.shows("no cursor")

    screen.mark_connection()
    count_probes = """
        window.probes = 0;
        const send = WebSocket.prototype.send;
        WebSocket.prototype.send = function (bytes) {
          if (bytes[0] === 3 && bytes[1] === 0) window.probes += 1;
          send.call(this, bytes);
        }"""
    page.run(count_probes)
    page.wait_for("probes > 5")  # more than would go unanswered
    assert screen.is_marked_connection()

    set_hidden = """
        Object.defineProperty(document, 'hidden', { value: %s, configurable: true });
        document.dispatchEvent(new Event('visibilitychange'))"""
    for run in (page.run, screen.frame.run):
        run(set_hidden % "true")
    guest.run("echo ' last request' >/dev/tty1; sleep 5; echo unseen >/dev/tty1; sleep 5")
    assert "unseen" not in screen.text()
    for run in (page.run, screen.frame.run):
        run(set_hidden % "false")
    screen.shows("unseen")
    assert screen.is_marked_connection()


def test_memtest_keeps_changing_and_fits_a_phone(trial: Trial, page: Page, font) -> None:
    trial.fleet(f"image add memtest {required(MEMTEST_CDROM).path}")
    uuid = trial.fleet("instance create box --cdrom memtest --memory 128M --disk 1G --wait")["uuid"]
    screen = WebScreen(page, uuid, font)
    screen.shows("Memtest86+")
    times = set()

    def has_ticked() -> bool:
        times.update(re.findall(r"Time: +(\S+)", screen.text()))
        return len(times) > 2

    wait_until(has_ticked, seconds=WAIT_SECONDS, what="the clock of the test")
    screen.save_window("memtest")
    assert (0, 0, 168) in {colour for _, colour in screen.picture().getcolors()}

    page.resize(390)
    wait_until(lambda: screen.canvas_box()[2] < 390, seconds=WAIT_SECONDS, what="the picture shrinks")
    screen.click("More keys")
    page.run("$('.screen').scrollIntoView()")
    assert page.fits()
    screen.save_window("memtest-phone")
    screen.click("Actual size")
    wait_until(lambda: screen.canvas_box()[2] == 720, seconds=WAIT_SECONDS, what="the picture has its own size")
    assert page.fits()

    screen.await_focus()
    for kind in ("keyDown", "keyUp"):
        page.send("Input.dispatchKeyEvent", type=kind, key="F1", code="F1")
    screen.shows("Settings")


def test_reset_is_back_in_time_for_the_menu_of_a_cdrom(trial: Trial, page: Page, font) -> None:
    trial.fleet(f"image add grub {required(GRUB_CDROM).path}")
    uuid = trial.fleet("instance create box --cdrom grub --memory 128M --disk 1G --wait")["uuid"]
    screen = WebScreen(page, uuid, font)
    screen.open_grub_prompt()

    screen.mark_connection()
    screen.click("Reset")
    page.sees("This cuts the power")
    page.activate("Reset")
    screen.await_new_connection()
    screen.shows("automatically")
    print(screen.text().splitlines()[-1])  # how much of the countdown is left
    screen.press("c")
    screen.enter("grub> ", "echo back")
    screen.shows("\nback\n")


@pytest.fixture
def image_with_usb(host_packages: Path, tmp_path: Path) -> Path:
    """The image `tiny` with Debian's general kernel. That for clouds has no USB."""
    with patch.dict(os.environ, download_environment()):
        apt = Apt(tmp_path / "apt")
        apt.update()
        apt.download(apt.dependencies(["linux-image-amd64"], "linux-image-"), tmp_path)
    (package,) = tmp_path.glob("*.deb")
    output(["dpkg-deb", "-x", str(package), str(tmp_path / "kernel")], STEP_SECONDS_MAX)
    (kernel,) = tmp_path.glob("kernel/boot/vmlinuz-*")
    with patch.object(tiny, "MODULES", (*tiny.MODULES, *USB_MODULES)):
        tiny.build(tiny.Kernel(kernel, tmp_path / "kernel"), host_packages / "root", tmp_path)
    return tmp_path


def test_guest_sees_a_click_at_its_pixel_after_asking_for_a_tablet(image_with_usb, trial: Trial, page, font) -> None:
    trial.fleet(f"image add usb {image_with_usb}/vmlinuz --initrd {image_with_usb}/initramfs")
    trial.fleet(f"instance create web --image usb --memory 256M --disk 1G --ssh-key {trial.key}.pub --wait")
    guest = trial.guest("web")
    find_tablet = "grep -l Tablet /sys/class/input/event*/device/name | cut -d/ -f5"
    assert not guest.run(find_tablet)
    screen = WebScreen(page, guest.uuid, font)

    screen.click("Exact pointer")
    page.sees("next stop and start")
    page.activate("Add a tablet")
    page.wait_for("!$('dialog')")
    screen.mark_connection()
    trial.fleet("instance stop web --wait")
    trial.fleet("instance start web --wait")
    screen.await_new_connection()
    guest.connect()
    wait_until(lambda: guest.run(find_tablet), seconds=WAIT_SECONDS, what="the tablet")
    guest.run(f"exec 3</dev/input/{guest.run(find_tablet)}; cat <&3 >/tmp/events 2>&1 &")
    screen.shows(PROMPT.rstrip())
    width, height = screen.picture().size

    def clicks() -> list[tuple[float, float]]:
        position = {0: 0, 1: 0}
        found = []
        events = bytes.fromhex(guest.run("od -An -v -tx1 /tmp/events"))
        for kind, code, value in INPUT_EVENT.iter_unpack(events):
            if kind == EV_ABS:
                position[code] = value / TABLET_MAX
            elif (kind, code, value) == (EV_KEY, BTN_LEFT, 0):
                found.append((position[0] * width, position[1] * height))
        return found

    def check_clicks() -> None:
        left, top, shown_width, _ = screen.canvas_box()
        scale = shown_width / width
        for x, y in ((10, 12), (width - 9, height - 7), (333, 111)):
            before = len(clicks())
            point = {"x": left + (x + 0.5) * scale, "y": top + (y + 0.5) * scale}
            page.send("Input.dispatchMouseEvent", type="mouseMoved", **point)
            for kind in ("mousePressed", "mouseReleased"):
                page.send("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **point)
            wait_until(lambda before=before: len(clicks()) > before, seconds=WAIT_SECONDS, what="the click")
            print(f"at scale {scale:.2f}, a click at {x}, {y} arrives at {clicks()[-1]}")
            assert clicks()[-1] == pytest.approx((x, y), abs=1.5)  # the browser and the tablet each round

    def change_size(button: str) -> None:
        old_width = screen.canvas_box()[2]
        screen.click(button)
        wait_until(lambda: screen.canvas_box()[2] != old_width, seconds=WAIT_SECONDS, what=button)

    page.run("$('.screen').scrollIntoView()")
    check_clicks()
    change_size("Full screen")
    page.wait_for("document.fullscreenElement")
    screen.save_window("full-screen")
    check_clicks()
    change_size("Actual size")
    assert screen.frame.run(f"{CANVAS}.clientWidth") == width
    check_clicks()
    screen.click("Leave full screen")
    page.wait_for("!document.fullscreenElement")
    page.sees(LIVE)
