"""`/sf` in the test's own process: what it translates, and that fleet's access rules and limits hold there."""

import base64
import json
import re
import shutil
import subprocess
import sys
import time
from contextlib import closing
from unittest.mock import Mock

import pytest
from fastapi.routing import APIRoute

from fleet import bootstrap
from fleet.api import overload, problems, throttles
from fleet.api.shakenfist import deletes, errors, instances, lists, waiting
from fleet.api.shakenfist.routes import router
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.model.access.actor import FLEET
from fleet.model.access.rights import VIEWER
from fleet.services.access.authentication import Caller, hashed
from fleet.services.operations.node import node_queries
from tests.hypervisor.image_files import qcow2
from tests.support.api.api_client import ADMIN, client_for
from tests.support.api.served import METRICS
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.guests.cdroms import boot_cdrom
from tests.support.ledger.example_settings import state_example_settings
from tests.support.ledger.fleet_setup import execute

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
USER_DATA = base64.encodebytes(b"#cloud-config\npassword: hunter2\n" + b"# filler\n" * 9).decode()  # with line breaks
DISK = {"size": 1, "base": "debian:12", "bus": None, "type": "disk"}
SMALL = {"name": "web", "cpus": 1, "memory": 128, "disk": [DISK]}
NATIVE = {"name": "native", "cpus": 1, "memory_mb": 128, "disk_gb": 1}
SECRET = "a secret that its owner chose"
KEYS = "/sf/auth/namespaces/one/keys"
ONE = Caller(namespace="one", key="k")
TWO = Caller(namespace="two", key="k")
ROUTES = [
    (method, route.path)
    for route in router.routes
    if isinstance(route, APIRoute) and route.path != "/sf/auth"
    for method in route.methods
]


class Api:
    """Two nodes without workers, and the namespaces `one` and `two`."""

    def __init__(self, context):
        self.db = context.database
        self._caller = ADMIN
        self.client = client_for(context, lambda: self._caller)
        self.ok("PUT", "/admin/config/NODE_METRICS_MAX_AGE_SECONDS", {"value": 900})
        for name in ("node-a", "node-b"):
            self.ok("POST", "/nodes", {"name": name, "backend": "simulated"})
            self.ok("PUT", f"/nodes/{name}/metrics", {"metrics": METRICS})

    def call(self, method, path, body=None, by=ADMIN):
        self._caller = by
        return self.client.request(method, path, json=body)

    def ok(self, method, path, body=None, by=ADMIN):
        answer = self.call(method, path, body, by)
        assert answer.is_success, answer.text
        return answer.json()

    def refused(self, status, method, path, body=None, by=ADMIN):
        answer = self.call(method, path, body, by)
        assert (answer.status_code, answer.json().get("status")) == (status, status), answer.text
        return answer.json()["error"]

    def create(self, by=ONE, **fields):
        return self.ok("POST", "/sf/instances", SMALL | fields, by)

    def login(self, key, namespace="one"):
        return self.call("POST", "/sf/auth", {"namespace": namespace, "key": key})

    def set_running(self, uuid):
        execute(self.db, "UPDATE instances SET state = 'running' WHERE uuid = :uuid", uuid=uuid)
        execute(self.db, "UPDATE operations SET state = 'done' WHERE instance_uuid = :uuid", uuid=uuid)


@pytest.fixture(scope="module")
def new_ledger(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ledger")
    with closing(Database(f"sqlite:///{folder}/ledger.db")) as db:
        migrate_quickly(db)
        state_example_settings(db)
        for name in ("system", "one", "two"):
            namespaces.ensure(db, name)
    return folder


@pytest.fixture
def api(new_ledger, tmp_path):
    shutil.copytree(new_ledger, tmp_path, dirs_exist_ok=True)
    with closing(Database(f"sqlite:///{tmp_path}/ledger.db")) as db:
        settings = load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path), "FLEET_SNAPSHOTS_PATH": f"{tmp_path}/s"})
        api = Api(bootstrap.with_parts(settings, db, lambda _wake: None, {}))
        with api.client:
            yield api


@pytest.mark.parametrize(
    "present",
    [
        [],
        [{"name": "disk-1", "size_gb": 3}],
        [{"name": "logs", "size_gb": 2}],
        [{"name": "disk-1", "size_gb": 2}, {"name": "logs", "size_gb": 1}],
    ],
    ids=["removed", "grown", "exchanged", "added"],
)
def test_instance_whose_disks_have_changed_reads_as_sent_and_is_not_deleted(api, present):
    sent = [DISK, DISK | {"size": 2, "base": None}]
    uuid = api.create(disk=sent)["uuid"]
    change = "UPDATE instances SET request = JSON_SET(request, '$.data_disks', JSON(:disks))"
    execute(api.db, change, disks=json.dumps(present))

    assert api.ok("GET", f"/sf/instances/{uuid}")["disk_spec"] == sent
    assert "has other disks" in api.refused(409, "DELETE", f"/sf/instances/{uuid}")


def test_further_disks_become_data_disks(api):
    uuid = api.create(disk=[DISK, {"size": 5}, {"size": 2}])["uuid"]

    disks = api.ok("GET", f"/instances/{uuid}")["data_disks"]

    assert [(disk["name"], disk["size_gb"]) for disk in disks] == [("disk-1", 5), ("disk-2", 2)]
    api.ok("DELETE", f"/sf/instances/{uuid}")


BLANK = {"size": 8}
INSTALLER = {"base": "installer", "type": "cdrom"}
INSTALLED = {"firmware": "bios", "seed": False, "tablet": True, "drives": True}
CLOUD = {"firmware": None, "seed": True, "tablet": False, "drives": True}


@pytest.fixture
def with_images(api, tmp_path):
    for name, content in {
        "installer": boot_cdrom("installer"),
        "drivers": boot_cdrom("drivers"),
        "disk-image": qcow2(),
    }.items():
        (tmp_path / name).write_bytes(content)
        api.ok("POST", "/images", {"name": name, "path": str(tmp_path / name)})


@pytest.mark.usefixtures("with_images")
@pytest.mark.parametrize(
    ("fields", "cdroms", "hardware"),
    [
        ({"disk": [BLANK, INSTALLER], "configdrive": "openstack-disk"}, ["installer"], INSTALLED),
        ({"disk": [DISK | {"base": "installer"}, BLANK]}, ["installer"], INSTALLED),
        ({"disk": [BLANK, INSTALLER], "uefi": True}, ["installer"], INSTALLED | {"firmware": "uefi"}),
        ({"disk": [BLANK, INSTALLER], "user_data": USER_DATA}, ["installer"], INSTALLED | {"seed": True}),
        ({"disk": [DISK | BLANK, INSTALLER | {"bus": "sata"}, {"base": "drivers"}]}, ["installer", "drivers"], CLOUD),
        ({"disk": [DISK | BLANK, {"type": "cdrom"}, INSTALLER]}, ["", "installer"], CLOUD),
        ({"disk": [DISK | BLANK, {"type": "cdrom"}], "configdrive": "none"}, [], CLOUD | {"seed": False}),
    ],
    ids=["typed", "by content", "uefi", "user data", "two CD-ROMs", "second drive", "empty drive"],
)
def test_cdroms_become_cdroms_and_read_back_as_sent(api, fields, cdroms, hardware):
    disks = [*fields["disk"], {"size": 3}]
    uuid = api.create(**fields | {"disk": disks})["uuid"]

    native = api.ok("GET", f"/instances/{uuid}")

    assert (native["cdroms"], native["disk_gb"]) == (cdroms, 8)
    assert native["virtual_hardware"].items() >= hardware.items()
    assert [(disk["name"], disk["size_gb"]) for disk in native["data_disks"]] == [("disk-1", 3)]
    assert [listed["disk_spec"] for listed in api.ok("GET", "/sf/instances")] == [disks]
    api.ok("DELETE", f"/sf/instances/{uuid}")


@pytest.mark.usefixtures("with_images")
def test_cdrom_that_fleet_cannot_attach_is_refused_with_the_cause(api):
    refusals = [
        ([INSTALLER], "disk: an instance of fleet needs a disk beside its CD-ROM"),
        ([BLANK, *[INSTALLER] * 3], "disk: an instance of fleet has 2 drives"),
        ([INSTALLER, DISK], "disk: fleet would boot 'debian:12' before the CD-ROM"),
        ([BLANK, INSTALLER | {"bus": "usb"}], "disk[1].bus: fleet attaches this CD-ROM only with sata"),
        ([BLANK, INSTALLER | {"base": "disk-image"}], "disk[1].base: a CD-ROM needs an ISO"),
        ([INSTALLER, {}], "disk[1].size: "),
    ]
    for disks, message in refusals:
        assert api.refused(400, "POST", "/sf/instances", SMALL | {"disk": disks}).startswith(message)
    assert api.ok("GET", "/sf/instances") == []


@pytest.mark.usefixtures("with_images")
def test_instance_of_fleet_shows_its_cdroms_as_cdroms(api):
    api.ok("POST", "/instances", NATIVE | {"cdroms": ["installer"], "virtual_hardware": {"firmware": "uefi"}})

    shown = api.ok("GET", "/sf/instances/native")

    assert shown["disk_spec"] == [DISK | {"base": None}, INSTALLER | {"size": None, "bus": None}]
    assert (shown["configdrive"], shown["uefi"]) == ("none", True)


def test_secure_boot_and_sata_are_translated_in_both_directions(api):
    api.create(secure_boot=True, disk=[DISK | {"bus": "sata"}, {"size": 1}])
    chosen = {"firmware": "secure", "disk_bus": "sata"}
    api.ok("POST", "/instances", NATIVE | {"virtual_hardware": chosen})

    assert api.ok("GET", "/instances/web", by=ONE)["virtual_hardware"].items() >= chosen.items()
    shown = api.ok("GET", "/sf/instances/native")
    assert (shown["uefi"], shown["secure_boot"], shown["disk_spec"][0]["bus"]) == (True, True, "sata")


def test_instance_reads_back_as_it_was_sent(api):
    metadata = {"tags": ["web", " tier = db", "web"], "affinity": {"db": 10}, "owner": {"team": None}}
    sent = {"ssh_key": f"# both\n{KEY} a\n\n{KEY}  b\n", "user_data": USER_DATA, "metadata": metadata}
    sent |= {"placed_on": "node-b", "configdrive": None, "uefi": False, "side_channels": []}

    made = api.create(**sent)

    [listed] = api.ok("GET", "/sf/instances", by=ONE)
    for shown in (made, listed, api.ok("GET", "/sf/instances/web", by=ONE)):
        assert {name: shown[name] for name in sent} == sent
        assert (shown["disk_spec"], shown["memory"], shown["node"]) == ([DISK], 128, "node-b")
    native = api.ok("GET", "/instances/web", by=ONE)
    assert native["tags"] == {"web": "", "tier": "db"}
    assert native["ssh_keys"] == [f"{KEY} a", f"{KEY}  b"]
    assert native["metadata"] == {"affinity": {"db": 10}, "owner": {"team": None}}


def test_what_a_request_left_open_gets_a_default_only_where_the_client_needs_one(api):
    left_open = {"video": None, "side_channels": None, "network": None, "metadata": None}
    api.create(disk=[{"size": 1}], **left_open)

    [listed] = api.ok("GET", "/sf/instances")
    printed = api.ok("GET", "/sf/instances/web", by=ONE)
    compared = api.ok("GET", "/sf/instances/web", {"namespace": "one"})

    assert {name: listed[name] for name in left_open} == left_open
    assert listed["disk_spec"] == [{"size": 1}]
    assert compared == listed | {"side_channels": [], "disk_spec": [DISK | {"base": None}]}
    assert printed == compared | {"video": {"model": "cirrus", "memory": 16384}}


def test_only_an_ordinary_key_reads_user_data_and_only_what_came_through_sf(api):
    made = api.create(user_data=USER_DATA)
    api.ok("POST", "/instances", NATIVE | {"user_data": "#!/bin/sh\necho hunter2"}, ONE)
    reader = Caller(namespace="one", key="r", rights=VIEWER)

    assert api.ok("GET", "/sf/instances/native", by=ONE)["user_data"] is None
    paths = ["/sf/instances", *(f"/sf/instances/web{rest}" for rest in ("", "/metadata", "/events"))]
    texts = [str(api.ok("GET", path, by=reader)) for path in paths]
    texts += [str(api.ok("GET", f"/instances/{made['uuid']}{rest}")) for rest in ("", "/events")]
    assert not any("hunter2" in text or USER_DATA[:40] in text for text in texts)


UNSUPPORTED = [
    ({"network": [{"network_uuid": "lan"}]}, "network: fleet has no virtual networks"),
    ({"disk": [DISK, DISK]}, "disk: only the first disk can have a base"),
    ({"disk": [DISK, {}]}, "disk: each disk after the first needs a size"),
    ({"disk": [{"size": 1}] * 10}, "disk: an instance of fleet has 1 to 9 disks, not 10"),
    ({"disk": []}, "disk: an instance of fleet has 1 to 9 disks, not 0"),
    ({"disk": [DISK | {"base": "sf://label/x"}]}, "disk[0].base: fleet has no artifacts"),
    ({"disk": [DISK | {"type": "floppy"}]}, "disk[0].type: must be disk or cdrom"),
    ({"disk": [DISK | {"bus": "ide"}]}, "disk[0].bus: "),
    ({"disk": [DISK | {"size": -1}]}, "disk[0].size: -1 is below 0"),
    ({"video": {"model": "qxl", "memory": 65536}}, "video: fleet chooses the video device"),
    ({"configdrive": "openstack-cdrom"}, "configdrive: must be openstack-disk or none"),
    ({"disk": [DISK, {"size": 1, "bus": "sata"}]}, "disk[1].bus: "),
    ({"nvram_template": "x"}, "nvram_template: "),
    ({"side_channels": ["sf-agent"]}, "side_channels: "),
    ({"memory": 0}, "memory: 0 is below 1"),
    ({"ssh_key": "hello"}, "ssh_key: is not a public SSH key"),
    ({"ssh_key": "-----BEGIN OPENSSH PRIVATE KEY-----\nabc\n"}, "ssh_key: is a private key"),
    ({"user_data": "#cloud-config"}, "user_data: must be UTF-8 text in base64"),
    ({"user_data": "H4sIAAAAAAAAA/8="}, "user_data: must be UTF-8 text in base64"),
    ({"metadata": {"tags": "web"}}, "metadata.tags: must be a list"),
    ({"metadata": {"tags": ["a=1", "a=2"]}}, "metadata.tags: gives 'a' two values"),
    ({"metadata": {"affinity": ["web"]}}, "metadata.affinity: must be an object"),
    ({"gpus": 1}, "gpus: unknown field"),
    ({"user_data": "x" * 2**20}, "body: is larger than"),
]


def test_create_refuses_what_fleet_lacks(api):
    for fields, message in UNSUPPORTED:
        assert api.refused(400, "POST", "/sf/instances", SMALL | fields).startswith(message)
    assert api.ok("GET", "/sf/instances") == []


def test_only_an_instance_that_reads_as_it_was_sent_is_deleted(api):
    forged = NATIVE | {"metadata": {"sf": SMALL, "shakenfist_request": SMALL}}
    api.ok("POST", "/instances", forged, ONE)
    assert api.call("POST", "/instances", NATIVE | {"shakenfist_request": SMALL}, ONE).status_code == 400
    for name in ("web", "grown", "old-name", "kept"):
        api.set_running(api.create(name=name)["uuid"])
    fork = api.ok("POST", "/instances/web/fork", {"name": "fork"}, ONE)
    api.ok("POST", "/instances/grown/resize", {"cpus": 2}, ONE)
    api.ok("PATCH", "/instances/old-name", {"name": "renamed"}, ONE)
    api.ok("PATCH", "/instances/kept", {"protected": True}, ONE)
    api.ok("POST", "/instances", NATIVE | {"name": "rebuilt"}, ONE)
    execute(api.db, "UPDATE instances SET origin = 'rebuilt' WHERE name = 'rebuilt'")
    reasons = {"native": "not created through /sf", "fork": "not created through /sf", "rebuilt": "was recovered"}
    reasons |= {"grown": "was resized", "renamed": "was renamed", "kept": "is protected"}

    for name, reason in reasons.items():
        assert reason in api.refused(409, "DELETE", f"/sf/instances/{name}", by=ONE)
    api.refused(409, "DELETE", "/sf/instances", {"confirm": True}, ONE)

    assert api.ok("GET", "/instances?state=deleting")["items"] == []
    grown = api.ok("GET", "/sf/instances/grown", by=ONE)
    assert (grown["cpus"], grown["present_size"]["cpus"]) == (1, 2)
    api.ok("POST", f"/operations/{fork['operation_id']}/cancel")  # the delete would wait for it
    assert api.ok("DELETE", "/sf/instances/web", by=ONE)["state"] == "delete-wait"
    assert api.ok("GET", "/sf/instances/web/events", by=ONE)[0]["extra"]["by"] == "one/k"


def test_namespace_in_the_body_guards_a_delete(api, monkeypatch):
    victim = api.create(ONE)["uuid"]
    for reference in ("web", victim):
        api.refused(404, "DELETE", f"/sf/instances/{reference}", {"namespace": "two"})
        api.refused(404, "DELETE", f"/sf/instances/{reference}", {"namespace": "system"})
        api.refused(404, "DELETE", f"/sf/instances/{reference}", {"namespace": "two"}, ONE)
        api.refused(404, "DELETE", f"/sf/instances/{reference}", {"namespace": "one"}, TWO)
    api.refused(400, "DELETE", "/sf/instances/web", {"name_space": "two"})
    api.refused(400, "DELETE", "/sf/instances/web?namespace=two")
    assert api.client.request("DELETE", "/sf/instances/web", content=b'{"namespace": "two"}').status_code == 400
    api.refused(400, "DELETE", "/sf/instances", {"confirm": True, "namespace": None})
    api.refused(400, "DELETE", "/sf/instances", {"confirm": False, "namespace": "one"})
    api.refused(404, "DELETE", "/sf/instances", {"confirm": True, "namespace": "one"}, TWO)
    namesake = api.create(TWO)["uuid"]
    assert "one/web or two/web" in api.refused(404, "DELETE", "/sf/instances/web")

    assert api.ok("DELETE", "/sf/instances/web", {"namespace": "two"})["uuid"] == namesake

    monkeypatch.setattr(deletes, "AT_ONCE_MAX", 0)
    assert "more than 0" in api.refused(409, "DELETE", "/sf/instances", {"confirm": True}, ONE)
    assert api.ok("GET", f"/sf/instances/{victim}")["state"] == "creating"


def test_metadata_changes_what_placement_reads(api):
    api.create(name="db", placed_on="node-b", metadata={"tags": ["old"]})
    near = {"metadata": {"affinity": {"require_with_tag": ["role=db"]}}}
    api.refused(409, "POST", "/sf/instances", SMALL | near, ONE)

    api.ok("PUT", "/sf/instances/db/metadata/tags", {"value": ["role=db", "big"]}, ONE)
    api.ok("PUT", "/sf/instances/db/metadata/a/b", {"value": 1}, ONE)

    assert api.ok("GET", "/sf/instances/db/metadata", by=ONE) == {"tags": ["role=db", "big"], "a/b": 1}
    assert api.create(**near)["node"] == "node-b"
    assert "of instance web" in api.refused(409, "DELETE", "/sf/instances/db/metadata/tags", by=ONE)
    apart = {"require_without_tag": ["big"]}
    assert "does not hold" in api.refused(409, "PUT", "/sf/instances/web/metadata/affinity", {"value": apart}, ONE)
    for path in ("web/metadata/affinity", "db/metadata/tags", "db/metadata/a/b"):
        api.ok("DELETE", f"/sf/instances/{path}", by=ONE)
    assert [instance["metadata"] for instance in api.ok("GET", "/sf/instances")] == [{}, {}]


def test_every_route_keeps_the_access_rules(api):
    names = {"uuid": api.create()["uuid"], "name": "node-a", "namespace": "one"}
    bodies = {
        ("POST", "/sf/instances"): SMALL | {"namespace": "one"},
        ("DELETE", "/sf/instances"): {"confirm": True, "namespace": "one"},
        ("PUT", "/sf/instances/{uuid}/metadata/{key:path}"): {"value": 1},
        ("POST", "/sf/auth/namespaces/{namespace}/keys"): {"key_name": "ci", "key": SECRET},
        ("PUT", "/sf/auth/namespaces/{namespace}/keys"): {"key_name": "ci", "key": SECRET},
    }
    own_lists = {"/sf/instances": [], "/sf/auth/namespaces": ["two"]}
    reader = Caller(namespace="system", key="r", rights=VIEWER)
    for method, template in ROUTES:
        path = re.sub(r"{(\w+)(:path)?}", lambda found: names.get(found[1], "x"), template)
        body = bodies.get((method, template))

        assert api.client.request(method, path, headers={"Authorization": ""}).status_code == 401, path
        assert "a node's token" in api.refused(403, method, path, body, Caller(namespace="", node="node-a"))
        if method != "GET" or path.endswith("/consoledata"):
            assert "read-only" in api.refused(403, method, path, body, reader)
        else:
            assert api.call(method, path, by=reader).status_code == (404 if "/claims/" in path else 200), path
        if method == "GET" and path in own_lists:
            assert [item["name"] for item in api.ok(method, path, by=TWO)] == own_lists[path]
        elif not path.endswith(("/networks", "/artifacts")):  # these two do nothing
            assert api.call(method, path, body, TWO).status_code in {403, 404}, path


def test_chosen_secret_opens_only_its_namespace_and_only_until_it_is_replaced(api, monkeypatch):
    monkeypatch.setattr("fleet.api.routers.namespaces.REVOCATION_SECONDS", 0)
    assert api.ok("POST", KEYS, {"key_name": "ci", "key": SECRET}, ONE) == "ci"
    token = {"Authorization": f"Bearer {api.login(SECRET).json()['access_token']}"}
    assert api.client.get(KEYS, headers=token).json() == ["ci"]
    assert [api.login(SECRET, other).status_code for other in ("two", "system", "absent")] == [401] * 3

    api.ok("PUT", KEYS, {"key_name": "ci", "key": f"{SECRET} anew"}, ONE)

    assert api.client.get(KEYS, headers=token).status_code == 401
    assert api.login(SECRET).status_code == 401
    [stored] = namespace_keys.credentials(api.db, "one", "ci")
    assert (stored.key_hash[:10], stored.selector) == ("$argon2id$", "")
    generated = api.ok("POST", "/auth/namespaces/one/keys/ci/rotate", {"grace_seconds": 3600})["key"]
    assert [api.login(key).status_code for key in (f"{SECRET} anew", generated)] == [200, 200]
    api.ok("DELETE", f"{KEYS}/ci")
    assert api.login(f"{SECRET} anew").status_code == 401


def test_chosen_secret_gains_no_rights_and_no_time(api, monkeypatch):
    monkeypatch.setattr("fleet.api.routers.namespaces.REVOCATION_SECONDS", 0)
    ends_at_us = int((time.time() + 1800) * 1e6)
    expiring = Caller(namespace="one", key="k", expires_at_us=ends_at_us)
    api.ok("POST", "/auth/namespaces/one/keys", {"name": "reader", "read_only": True})

    api.ok("POST", KEYS, {"key_name": "ci", "key": f"{SECRET} too"}, expiring)
    api.ok("PUT", KEYS, {"key_name": "reader", "key": SECRET}, expiring)

    assert [key.expires_at_us for key in namespace_keys.listing(api.db, "one", 9)] == [ends_at_us] * 2
    assert api.ok("POST", "/auth", {"namespace": "one", "key": SECRET})["read_only"]


def test_unusable_secret_is_refused_and_not_repeated(api, monkeypatch):
    monkeypatch.setattr("fleet.api.routers.namespaces.REVOCATION_SECONDS", 0)
    for secret in ("x" * 15, "x" * 256, f"{SECRET}.", f"{SECRET} ", f"{SECRET}\nx"):
        message = api.refused(400, "POST", KEYS, {"key_name": "ci", "key": secret})
        assert message.startswith("key: must be 16-255 printable characters")
        assert secret not in message
    api.refused(404, "PUT", KEYS, {"key_name": "ci", "key": SECRET})
    api.ok("POST", KEYS, {"key_name": "ci", "key": SECRET})

    assert "key ci has this secret" in api.refused(409, "POST", KEYS, {"key_name": "twin", "key": SECRET})
    assert "already has a key named ci" in api.refused(409, "POST", KEYS, {"key_name": "ci", "key": "x" * 16})
    in_file = {"key_name": "admin-file.host", "key": SECRET}
    assert "ADMIN_KEY_FILE" in api.refused(409, "PUT", "/sf/auth/namespaces/system/keys", in_file)
    namespace_keys.replace_key(api.db, "system", "admin-file.host", hashed(SECRET), by=FLEET)
    twin = {"key_name": "twin", "key": SECRET}
    assert "key admin-file.host has this secret" in api.refused(409, "POST", "/sf/auth/namespaces/system/keys", twin)


def test_hidden_nodes_stay_hidden(api):
    own = api.create(placed_on="node-a")["uuid"]
    api.ok("POST", "/nodes/node-a/cordon")

    def read():
        refusal = api.call("POST", "/sf/instances", SMALL | {"name": "huge", "cpus": 99}, ONE)
        assert refusal.status_code == 507
        uuids = (own, refusal.json()["instance_uuid"])
        return refusal.text, str([api.ok("GET", f"/sf/instances/{uuid}/events", by=ONE) for uuid in uuids])

    assert all("node-b" in text for text in read())
    api.ok("PUT", "/admin/config/SHOW_NODES_TO_TENANTS", {"value": False})
    assert not any("node-b" in text for text in read())
    assert "node-b" not in api.refused(
        404, "POST", "/sf/instances", SMALL | {"name": "pinned", "placed_on": "node-c"}, ONE
    )


def test_list_is_whole_or_refused(api, monkeypatch):
    for module in ("lists", "instances", "nodes", "namespaces"):
        monkeypatch.setattr(f"fleet.api.shakenfist.{module}.PAGE", 1)
    made = [api.create(name=f"web-{number}")["uuid"] for number in range(3)]
    execute(api.db, "UPDATE instances SET state = 'deleted' WHERE uuid = :uuid", uuid=made[0])
    sizes = [("/sf/instances", None, 2), ("/sf/instances", {"all": True}, 3)]
    sizes += [("/sf/nodes", None, 2), ("/sf/auth/namespaces", None, 3)]

    for path, body, size in sizes:
        monkeypatch.setattr(lists, "ITEMS_MAX", size)
        assert len(api.ok("GET", path, body)) == size
        monkeypatch.setattr(lists, "ITEMS_MAX", size - 1)
        assert "has no pages; use `fleet " in api.refused(409, "GET", path, body)
    monkeypatch.setattr(lists, "BYTES_MAX", 100)
    api.refused(409, "GET", "/sf/instances")
    monkeypatch.setattr(throttles, "EXPLAIN_BURST_SECONDS", -1.0)
    assert "too many whole lists" in api.refused(409, "GET", "/sf/nodes")


def test_overload_makes_the_client_retry_and_spares_the_root_page(api, monkeypatch):
    monkeypatch.setattr(overload.OverloadGuard, "_has_place", lambda *_: False)

    assert "too many requests" in api.refused(406, "POST", "/sf/instances", SMALL)
    assert "node-get" in api.call("GET", "/sf").text


def test_client_prints_every_status_that_it_can_get():
    statuses = {code: errors.status_of(code, status) for code, (status, _) in problems.CODES.items()}

    assert statuses.keys() >= errors.STATUS_OF_CODE.keys()
    assert {code for code in statuses if statuses[code] not in errors.PRINTED} == {"claim_conflict", "claim_not_ready"}
    assert statuses["database_unavailable"] == 500  # a create may have been committed, so no retry


def test_bug_is_reported_with_its_incident(api, monkeypatch):
    monkeypatch.setattr(instances, "find", None)
    monkeypatch.setattr("fleet.api.app._log", Mock())  # rendering the stack trace takes seconds

    answer = api.call("GET", "/sf/instances/web")

    assert (answer.status_code, answer.json().keys()) == (500, {"error", "status", "code", "incident"})


def test_power_says_when_the_node_has_not_finished(api, monkeypatch):
    monkeypatch.setattr(waiting, "WAIT_SECONDS_MAX", 0)
    api.set_running(api.create()["uuid"])

    assert "goes on; see `fleet operation show" in api.refused(409, "POST", "/sf/instances/web/poweroff", by=ONE)


def test_console_returns_the_end_of_the_log_from_several_reads(api, monkeypatch):
    log = "".join(f"{number}\n" for number in range(100_000))

    def read_console(_ctx, _instance, offset, limit):
        start = max(0, len(log) + offset) if offset < 0 else offset
        text = log[start : start + limit]
        return node_queries.ConsoleText(text, start + len(text))

    monkeypatch.setattr(node_queries, "read_console", read_console)
    path = f"/sf/instances/{api.create()['uuid']}/consoledata"

    for body, expected in ((None, log[-10_240:]), ({"length": 300_000}, log[-300_000:]), ({"length": -1}, log)):
        assert api.call("GET", path, body).text == expected
    log *= 2
    assert "give a length" in api.refused(409, "GET", path, {"length": -1})


def test_claims_have_the_shapes_of_shaken_fist(api):
    path = "/sf/auth/namespaces/one/claims"
    limits = {"limit_cpus": 4, "limit_memory_mb": 4096, "limit_disk_gb": 40}
    created = api.call("POST", path, limits | {"expires_in_seconds": 3600})
    claim = created.json()
    own = f"{path}/{claim['uuid']}"
    api.create()

    assert created.status_code == 200
    assert claim["expires_at"] - claim["created_at"] == pytest.approx(3600, abs=1)
    assert [(listed["state"], listed["coverage_state"], listed["used_cpus"]) for listed in api.ok("GET", path)] == [
        ("created", "active", 1)
    ]
    api.refused(409, "POST", path, limits | {"expires_in_seconds": 1})
    api.refused(409, "PUT", own, {"limit_cpus": 0})
    api.refused(507, "PUT", own, {"limit_cpus": 10**6})
    assert api.refused(400, "PUT", own, {}) == "no claim fields to update specified"
    api.refused(404, "GET", own.replace("/one/", "/two/"))
    assert api.ok("PUT", own, {"expires_in_seconds": None})["expires_at"] > time.time() + 10**10
    assert api.ok("DELETE", own)["limit_cpus"] == 4
    assert api.ok("GET", path) == []


@pytest.mark.system
def test_start_of_the_api_builds_no_route_of_sf():
    script = "import sys, fleet.api.app as app; app.application('0'); print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()

    assert {name.rpartition(".")[2] for name in modules if ".shakenfist." in name} == {"entry", "errors"}
