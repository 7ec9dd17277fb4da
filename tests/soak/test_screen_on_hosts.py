"""The screen on the checklist's hosts: through the floating address, Redis with TLS, and the installed noVNC.

`checklist_site.py` says how to run these tests on kept hosts.
"""

import io

import pytest
from PIL import Image

from tests.deploy.site import inside, wait_until
from tests.soak import checklist_site
from tests.soak.three_hosts import FLOATING_ADDRESS, REDIS, SMALL_GUEST, ThreeHosts
from tests.support.guests.screen_text import screen_text, vga_font
from tests.support.guests.text_console import TextConsole
from tests.support.guests.vnc_viewer import viewing
from tests.support.programs.browser import open_page
from tests.support.programs.web_screen import WebScreen

pytestmark = pytest.mark.timeout(3600)

URL = f"https://{FLOATING_ADDRESS}:13000"
NAME = "watched"
PROMPT = f"{NAME}:~# "


@pytest.fixture(scope="module")
def fleet():
    with checklist_site.kept_or_new_machines() as site:
        if not checklist_site.is_installed(site):
            checklist_site.install_checklist(site)
        fleet = ThreeHosts(site)
        with inside(site), fleet.api:
            fleet.return_to_service()
            yield fleet
            fleet.command("ctl verify-ledger")


@pytest.fixture(scope="module")
def guest(fleet):
    """It runs away from the floating address."""
    fleet.add_tiny_image()
    [holder] = fleet.address_holders()
    created = fleet.api.instances.create(NAME, placement={"node": fleet.others(holder)[0].name}, **SMALL_GUEST).wait()
    yield created
    fleet.api.instances.delete(created).wait()


@pytest.fixture(scope="module")
def font(host_packages):
    return vga_font(host_packages)


@pytest.fixture
def web_screen(fleet, guest, font, tmp_path):
    with open_page(URL, tmp_path, width=1280) as page:
        page.sign_in("system", (fleet.site.inventory / "secrets/admin.key").read_text())
        screen = WebScreen(page, guest.uuid, font)
        assert_answers(screen, "connected")
        yield screen


def assert_answers(screen: WebScreen, word: str) -> None:
    screen.enter(PROMPT, f"echo {word}")
    screen.shows(f"\n{word}\n")


def test_keys_screenshot_and_screen_pass_redis_with_tls_and_leave_no_text(fleet, guest, font):
    ca_file = fleet.site.inventory / "secrets/ca.pem"
    for host in fleet.hosts:
        assert host.run(f"{REDIS} CONFIG GET port").split() == ["port", "0"]  # so it has only its TLS port

    with fleet.client(FLOATING_ADDRESS) as client, viewing(URL, client.token(), guest.uuid, ca_file) as viewer:
        screen = TextConsole(viewer, font)
        assert screen.run("hostname") == NAME

        client.instances.send_keys(NAME, "enter", text="echo Typed_Secret", interval_ms=200)
        screen.shows("\nTyped_Secret\n")
        picture = Image.open(io.BytesIO(client.instances.screenshot(NAME)))
        assert "\nTyped_Secret\n" in screen_text(picture, font)
        assert "qemu" not in fleet.site.hosts[guest.node].run("ss -Hlntp '! src 127.0.0.1'")

    for host in fleet.hosts:
        stored = "journalctl --output=export; mariadb-dump fleet; find /var/log /var/lib/redis -type f -exec cat {} +"
        assert host.run(f"({stored}) | grep -ac Typed_Secret || true") == "0"


def test_browser_follows_the_address_to_another_api(fleet, web_screen):
    [holder] = fleet.address_holders()
    web_screen.mark_connection()

    holder.run("systemctl stop sf-api")
    try:
        wait_until(lambda: fleet.address_holders() not in ([], [holder]), "the address moves")
        web_screen.await_new_connection()
        assert_answers(web_screen, "moved")
        web_screen.save_window("checklist-address-moved")
    finally:
        holder.run("systemctl start sf-api")
    fleet.await_redundancy()


def test_browser_outlasts_a_failover_of_redis(fleet, web_screen):
    [replica, _] = [host for host in fleet.hosts if "role:slave" in host.run(f"{REDIS} INFO replication")]
    web_screen.mark_connection()

    fleet.move_redis_primary(replica)

    web_screen.await_new_connection()
    assert_answers(web_screen, "failover")
