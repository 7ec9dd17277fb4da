"""Each role follows every link, and is offered nothing that the API refuses."""

import re

import pytest

from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system

LINKS = "$$('#sections a, main a').map((link) => link.hash).filter((hash) => hash.startsWith('#/'))"
# "Connect" is there only if this machine has xterm.js.
IGNORED = {"Clear", "Connect"}
BUTTONS = "main button:not(.pager *, .periods *, .sort, .more-filters, .copy)"
FORBIDDEN = "performance.getEntriesByType('resource').filter((e) => e.responseStatus === 403).map((e) => e.name)"
OF_OPERATOR = {"Start", "Stop", "Reboot", "Open screen", "Insert CD-ROM", "Take snapshot", "Snapshot"}


@pytest.mark.parametrize(
    ("is_system", "role", "tag", "offered"),
    [
        (False, "viewer", "role=web", set()),
        (False, "operator", "role=web", OF_OPERATOR),
        (True, "operator", None, OF_OPERATOR),
    ],
)
def test_each_page_shows_only_what_the_role_may_use(
    *, served: Served, admin: As, page: Page, new_name: Names, is_system: bool, role: str, tag: str | None, offered: set
) -> None:
    served.node(new_name("node"))
    namespace = "system" if is_system else admin.post("/auth/namespaces", {"name": new_name("ns")}).json()["name"]
    guest = {"namespace": namespace, "cpus": 1, "memory_mb": 64, "disk_gb": 1, "tags": {"role": "web"}}
    admin.post("/instances", guest).raise_for_status()
    made = admin.post(f"/auth/namespaces/{namespace}/keys", {"name": new_name("key"), "role": role, "tag": tag})
    page.sign_in(namespace, made.json()["key"])
    assert page.texts("#rights .badge") == [{"viewer": "viewer, read-only"}.get(role, role), *filter(None, [tag])]

    buttons = set()
    visited = set()
    waiting = ["#/"]
    while waiting:
        address = waiting.pop()
        kind_of_page = re.sub(r"[0-9a-f-]{36}", "", address)
        if kind_of_page in visited:
            continue
        visited.add(kind_of_page)
        page.watch_requests()
        page.visit(address.removeprefix("#/"))
        assert page.texts("main h1") != ["Not found"], address
        assert page.run(FORBIDDEN) == [], address
        buttons |= set(page.run(f"$$('{BUTTONS}').map((button) => button.textContent)"))
        waiting += page.run(LINKS)

    assert "#/instances/?tab=disks" in visited
    assert buttons - IGNORED == offered
