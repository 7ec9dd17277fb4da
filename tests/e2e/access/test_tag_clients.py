"""The clients with a key that has a tag: all everyday work succeeds, and none of it shows another guest."""

import json
from contextlib import closing

import pytest

from fleet.client import Client, NotFound
from tests.ansible.controller import Controller
from tests.servers import RedisServer, fresh_database
from tests.support.api.api_client import client_for
from tests.support.api.served import As, Served
from tests.support.programs.browser import open_page
from tests.support.rigs import tagged_site
from tests.support.rigs.sites import Outage
from tests.support.rigs.tagged_site import ISO, MARK, TAG

pytestmark = pytest.mark.system

NAMESPACE = "system"  # where the clients expect the admin


@pytest.fixture(scope="module")
def site(tmp_path_factory, mariadb):
    with (
        fresh_database(mariadb) as url,
        RedisServer() as redis,
        closing(Outage(tmp_path_factory.mktemp("tags"), url, redis.url(), node_count=4)) as rig,
    ):
        rig.elect()
        yield tagged_site.build(rig, client_for(rig.context), NAMESPACE)


@pytest.fixture(scope="module")
def served(site):
    rig = site.rig
    with Served(rig.folder, rig.environment["FLEET_DATABASE_URL"], rig.redis_url, workers=1) as running:
        rig.start_worker()
        yield running


@pytest.fixture(scope="module")
def key(admin):
    body = {"name": "contractor", "role": "operator", "tag": TAG}
    return admin.post(f"/auth/namespaces/{NAMESPACE}/keys", body).raise_for_status().json()["key"]


@pytest.fixture(scope="module")
def living(site):
    return sorted(site.shown.keys() - {"web-gone"})


def test_power_routes_of_shaken_fist(site, served, key):
    web = site.shown["web-noisy"]
    states = {"poweroff": "stopped", "poweron": "running", "reboothard": "running", "rebootsoft": "running"}
    with As.login(served.url, NAMESPACE, key) as tagged:
        for action, state in states.items():
            assert tagged.post(f"/sf/instances/{web}/{action}").status_code == 200, action
            assert tagged.get(f"/instances/{web}").json()["state"] == state

        newest = tagged.get(f"/operations?instance={web}&limit=4").json()["items"]
    assert [operation["kind"] for operation in newest] == ["reboot", "reboot", "start", "stop"]


def test_everyday_commands(fleet, key, monkeypatch):
    monkeypatch.delenv("FLEET_KEY_FILE")
    monkeypatch.setenv("FLEET_KEY", key)
    monkeypatch.setattr("fleet.cli.printing.output.terminal_width", lambda _stream: 200)
    commands = {
        "instance list": "web-1",
        "instance list --node n3": "",
        "instance show web-1": "own-copy",
        "instance show web-copied": "web-copied",
        "--verbose instance show system/web-1": "web-1",
        "instance stop web-1 --wait": "stopped",
        "instance start web-1 --wait": "running",
        "instance reboot web-1 --wait": "running",
        "instance events web-1": "stop",
        f"instance cdrom insert web-1 {ISO} --wait": "",
        "snapshot create web-1 --name before --wait": "before",
        "snapshot list": "before",
        "snapshot coverage": "web-1",
        "operation list": "web-1",
        "status": "web-failing is off",
        "--json status": "guest_halted",
        "--csv status --conditions": "guest_halted",
        "top": "web-1",
    }
    for command, expected in commands.items():
        ended = fleet(*command.split())

        assert ended.code == 0, (command, ended.err)
        assert expected in ended.out, (command, ended.out)
        assert MARK not in ended.out + ended.err, command
        assert "forbidden" not in ended.err, command
    assert "makes no real guests" in fleet("instance", "console", "web-1").err  # as for an owner


def test_python_client(served, site, key, living):
    with Client(served.url, NAMESPACE, key) as client:
        assert sorted(instance.name for instance in client.instances.list()) == living
        assert client.instances.find(f"{MARK}-db") is None
        with pytest.raises(NotFound):
            client.instances.get(site.hidden[f"{MARK}-db"])


def test_completion_and_inventory(served, key, living, tmp_path):
    controller = Controller(tmp_path, FLEET_URL=served.url, FLEET_KEY=key)
    controller.run("fleet", "ansible", "install")
    (tmp_path / "fleet.yml").write_text("plugin: fleet.cloud.instances\nstrict: true\nall_namespaces: true\n")
    words = {"_FLEET_COMPLETE": "complete_bash", "COMP_WORDS": "fleet instance show ", "COMP_CWORD": "3"}

    listed = controller.run("ansible-inventory", "-i", "fleet.yml", "--list")
    completed = controller.run("fleet", **words)

    assert listed.stderr == ""
    assert "web-1" in json.loads(listed.stdout)["_meta"]["hostvars"]
    assert MARK not in listed.stdout
    assert sorted(completed.stdout.split()) == living


def test_web_console_asks_for_nothing_that_it_is_refused(served, site, key, tmp_path):
    refused = (
        "performance.getEntriesByType('resource').filter((one) => one.responseStatus >= 400).map((one) => one.name)"
    )
    with open_page(served.url, tmp_path) as page:
        page.sign_in(NAMESPACE, key)
        page.run("performance.setResourceTimingBufferSize(5000)")
        page.sees("web-failing is off")
        assert page.texts("nav a") == ["Overview", "Instances", "Snapshots", "Coverage", "Images", "Operations"]
        for path, text in {
            "instances": "web-1",
            "snapshots": "own-copy",
            "coverage": "web-1",
            "operations": "web-",
        }.items():
            page.visit(path)
            page.sees(text)
            assert MARK not in page.run("document.body.innerText")
        page.visit(f"instances/{site.shown['web-1']}")
        tabs = {
            "Summary": "Overview",
            "Disks": "root",
            "Snapshots": "own-copy",
            "Placement": "loud",
            "Events": "by system/",
        }
        for title, text in (tabs | {"Details": "Namespace"}).items():
            page.open_tab(title)
            page.sees(text)
            assert MARK not in page.run("document.body.innerText")

        assert page.run(refused) == []
