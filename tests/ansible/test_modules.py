"""The modules of the collection, run by `ansible-playbook` against a cluster with simulated nodes."""

import hashlib
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from fleet.client import Client, Unauthenticated
from fleet.services.base.idempotency import new_secret
from tests.ansible.controller import Controller, task
from tests.hypervisor.image_files import qcow2
from tests.support.api.scripted_api import dead_host
from tests.support.programs.preset_plane import NO_CACHE, make_namesake, mark_panicked, preset_plane
from tests.support.services.mock_provider import MockProvider

pytestmark = pytest.mark.system

SIZE = {"cpu_threads": 64, "memory_mb": 65536, "disk_gb": 500, "storage_pools": {"bulk": {"size_gb": 50}}}
BROKEN = {"failures": {"create": {"probability": 1.0, "transient": False}}}
NODES = [
    *({"name": name, "labels": {"pool": "main"}, **SIZE} for name in ("a", "b")),
    *({"name": name, "labels": {"pool": "drain"}, **SIZE} for name in ("c", "d")),
    {"name": "broken", "labels": {"pool": "broken"}, "faults": BROKEN, **SIZE},
]
SMALL = {"cpus": 1, "memory_mb": 128, "disk_gb": 2, "node_labels": {"pool": "main"}}
SSH_KEY = Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
USER_DATA = "#cloud-config\npassword: sesame-in-user-data\n"


@pytest.fixture(scope="module")
def plane(tmp_path_factory, redis_server):
    state = tmp_path_factory.mktemp("cluster") / "var"
    with preset_plane(state, NO_CACHE, simulated=NODES, redis_url=redis_server.url()) as running:
        yield running


@pytest.fixture(scope="module")
def admin(plane):
    with Client.from_env(url=plane.url, key_file=plane.state / "admin.key", environ={}) as client:
        yield client


@pytest.fixture(scope="module")
def controller(plane, tmp_path_factory):
    home = tmp_path_factory.mktemp("home")
    controller = Controller(home, FLEET_URL=plane.url, FLEET_KEY_FILE=str(plane.state / "admin.key"))
    controller.run("fleet", "ansible", "install")
    return controller


def assert_outcomes(played):
    """Each task's name starts with the outcome that it must have."""
    outcomes = played.outcomes()
    assert outcomes == {name: name.partition(":")[0] for name in outcomes}, played.failures()


def test_data_disks_change_in_place_and_go_only_when_absent(controller, admin):
    store = partial(task, "instance", name="store")
    data = {"name": "data", "size_gb": 2}
    logs = {"name": "logs", "size_gb": "1", "snapshot": False}
    no_logs = {"name": "logs", "state": "absent"}
    no_data = {"name": "data", "state": "absent"}
    played = controller.play(
        {
            "changed: create": store(**SMALL, image="debian", data_disks=[data | {"size_gb": 1}, no_logs]),
            "changed: check": store(check=True, data_disks=[logs, data]),
            "changed: add and grow": store(data_disks=[logs, data]),
            "ok: another order": store(data_disks=[data, {"name": "logs"}]),
            "ok: none named": store(data_disks=[]),
            "failed: check too large": store(check=True, data_disks=[data | {"size_gb": 100_000}]),
            "failed: smaller": store(data_disks=[no_logs, data | {"size_gb": 1}]),
            "changed: check a move": store(check=True, pool="bulk", data_disks=[data | {"pool": "bulk"}]),
            "changed: move": store(pool="bulk", data_disks=[data | {"pool": "bulk"}], replace=True),
            "ok: move again": store(pool="bulk", data_disks=[data | {"pool": "bulk"}]),
            "failed: unknown pool": store(data_disks=[no_logs, {"name": "new", "size_gb": 1, "pool": "bluk"}]),
            "failed: twice": store(data_disks=[logs, no_logs]),
            "failed: misspelled": store(data_disks=[{"name": "data", "size": 5}]),
            "failed: replace unnamed disks": store(image="ubuntu", replace=True),
            "changed: check a removal": store(check=True, data_disks=[no_logs]),
            "changed: remove and protect": store(data_disks=[no_logs], protected=True),
            "ok: remove again": store(data_disks=[no_logs]),
            "failed: protected": store(data_disks=[no_data]),
            "changed: replace": store(image="ubuntu", replace=True, protected=False, data_disks=[{"name": "data"}]),
        }
    )

    assert_outcomes(played)
    assert played["changed: check"]["diff"] == played["changed: add and grow"]["diff"]
    assert played["ok: remove again"]["instance"]["uuid"] == played["changed: create"]["instance"]["uuid"]
    assert "would lose all data on disk logs" in played.output
    assert [(disk.name, disk.size_gb) for disk in admin.instances.get("store").data_disks] == [("data", 2)]
    admin.instances.delete("store").wait()


def test_instance_changes_in_place_and_only_once(controller, admin):
    web = partial(task, "instance", name="web")
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
    whole = {
        **SMALL,
        "image": "debian",
        "arch": "x86_64",
        "max_cpus": 4,
        "networks": ["lan"],
        "fixed_addresses": {
            "lan": {"addresses": ["2001:DB8:0::50/64"], "mac": "52:54:00:AB:CD:EF", "search": ["A.org"]}
        },
        "ssh_keys": [f" {SSH_KEY}\tme\n"],
        "user_data": USER_DATA,
        "tags": {"role": " web ", "version": 7, "public": True, "release": 1.5},
        "metadata": {"owner": {"team": "shop"}},
        "placement_rules": [rule],
        "restart": False,  # as YAML reads `no`
        "shutdown_seconds": 120,
        "notes": "Ask Ann\nfirst\n",
        "snapshot_policy": False,  # and `off`
        "disk_iops": 500,
        "protected": True,
    }
    read_only = {"api_key_file": str(controller.home / "reader.key")}
    (controller.home / "reader.key").write_text(admin.keys.create("system", "reader", read_only=True).key)
    changes = {"tags": {"role": "shop"}, "cpus": 2, "disk_gb": 3, "snapshot_policy": "on", "state": "stopped"}
    changes["notes"] = ""
    played = controller.play(
        {
            "changed: check a create": web(check=True, **whole, **read_only),
            "changed: create": web(**whole),
            "ok: again": web(**whole),
            "ok: only the name": web(),
            "ok: another comment on the key": web(ssh_keys=[f"{SSH_KEY} other"]),
            "changed: check changes": web(check=True, **changes, **read_only),
            "changed: change": web(**changes),
            "ok: change again": web(**changes),
            "changed: add a tag": web(tags={"canary": None}, purge_tags=False),
            "failed: other image": web(image="ubuntu", user_data="#!/bin/sh", tags={}),
            "failed: smaller disk": web(disk_gb=1, tags={}),
            "failed: check too large": web(check=True, memory_mb=2**30),
            "failed: delete while protected": web(state="absent"),
            "changed: start": web(state="running", protected=False),
            "changed: reboot": web(state="rebooted"),
            "changed: cut the power": web(state="rebooted", cut_power=True),
            "ok: list": task("instance_info", tags=["role=shop", "canary"]),
            "changed: check a delete": web(check=True, state="absent"),
            "changed: delete": web(state="absent", wait=False),
            "ok: delete again": web(state="absent"),
            "changed: create stopped": web(**SMALL, state="stopped", wait=False),
        }
    )

    assert_outcomes(played)
    created = played["changed: create"]["instance"]
    assert (created["state"], created["protected"]) == ("running", True)
    assert (created["notes"], played["changed: change"]["instance"]["notes"]) == ("Ask Ann\nfirst\n", "")
    assert created["snapshot_policy"] == "off"
    assert played["changed: change"]["instance"]["snapshot_policy"] == "on"
    assert created["tags"] == {"role": "web", "version": "7", "public": "true", "release": "1.5"}
    checked = played["changed: check changes"]["instance"]
    assert {name: checked[name] for name in changes} == {name: created[name] for name in changes}
    assert played["changed: change"]["diff"] == played["changed: check changes"]["diff"]
    assert played["changed: change"]["diff"]["after"] == changes
    assert "differs in image, user_data" in played["failed: other image"]["msg"]
    (listed,) = played["ok: list"]["instances"]
    assert (listed["uuid"], listed["cpus"], listed["state"]) == (created["uuid"], 2, "running")
    assert listed["tags"] == {"role": "shop", "canary": ""}
    assert (listed["metadata"], listed["placement_rules"]) == (whole["metadata"], [rule])
    assert admin.instances.get(created["uuid"]).state == "deleted"
    assert "stop" in {operation.kind for operation in admin.operations.list(instance="web")}
    reboots = [operation for operation in admin.operations.list(instance=created["uuid"]) if operation.kind == "reboot"]
    assert [reboot.shutdown_seconds for reboot in reboots] == [0, 120]
    assert "sesame" not in played.output


def test_admin_takes_a_protection_over_and_the_tenant_cannot_lift_it(controller, admin):
    admin.namespaces.create("guarded")
    login = {"api_namespace": "guarded", "api_key": admin.keys.create("guarded", "ansible").key}
    web = partial(task, "instance", name="guarded-web")
    played = controller.play(
        {
            "changed: the tenant protects": web(**SMALL, protected=True, **login),
            "ok: and again": web(protected=True, **login),
            "changed: the admin takes over": web(protected=True, namespace="guarded"),
            "ok: the tenant does not take it back": web(protected=True, **login),
            "failed: nor lifts it": web(protected=False, **login),
        }
    )

    assert_outcomes(played)
    assert admin.instances.find("guarded-web", namespace="guarded").protected_by == "admin"


def test_old_instance_is_deleted_only_when_its_replacement_runs(controller, admin):
    db = partial(task, "instance", name="db")
    replace = partial(db, image="new", user_data=USER_DATA, replace=True)
    played = controller.play(
        {
            "changed: create": db(**SMALL, image="old", user_data=USER_DATA, tags={"role": "db"}),
            "failed: user data left out": db(image="new", replace=True),
            "failed: invalid": replace(tags={"a=b": "c"}),
            "failed: no room": replace(memory_mb=2**30),
            "failed: its node fails": replace(node_labels={"pool": "broken"}),
            "changed: check": replace(check=True),
            "ok: still there": task("instance_info", tags=["role=db"]),
            "changed: replace": replace(),
            "ok: again": replace(),
        }
    )

    assert_outcomes(played)
    old = played["changed: create"]["instance"]
    assert "simulated failure" in played["failed: its node fails"]["msg"]
    assert [(found["uuid"], found["name"]) for found in played["ok: still there"]["instances"]] == [(old["uuid"], "db")]
    (new,) = admin.instances.list(tags={"role": "db"})
    assert (new.name, new.image, new.disk_gb, new.placement.labels) == ("db", "new", 2, {"pool": "main"})
    assert admin.instances.get(old["uuid"]).state == "deleted"


def create_on_a(admin, name, image):
    return admin.instances.create(name, cpus=1, memory_mb=128, image=image, placement={"node": "a"}).wait()


def retire_for_replacement(admin, instance):
    digest = hashlib.sha256(f"{instance.name} {instance.uuid}".encode()).hexdigest()[:12]
    return admin.instances.update(instance, name=f"{instance.name}-replaced-{digest}")


def test_panicked_guest_is_not_running_and_replaces_no_other(controller, plane, admin):
    old = retire_for_replacement(admin, create_on_a(admin, "shaky", "old"))
    mark_panicked(plane, create_on_a(admin, "shaky", "new").uuid)

    played = controller.play(
        {
            "ok: present": task("instance", name="shaky"),
            "failed: running": task("instance", name="shaky", state="running"),
            "failed: replacement": task("instance", name="shaky", image="new", replace=True),
        }
    )

    assert_outcomes(played)
    assert "has panicked" in played["failed: running"]["msg"]
    assert admin.instances.get(old).state == "running"


def test_interrupted_replacement_is_finished_by_the_next_run(controller, admin):
    create = partial(create_on_a, admin)
    retire = partial(retire_for_replacement, admin)
    before_create = retire(create("early", "old"))
    retire(create("late", "old"))
    successor = create("late", "new")
    bystander = create("late-replaced-0123456789ab", "old")

    played = controller.play(
        {
            "changed: early": task("instance", name="early", **SMALL | {"disk_gb": 0}),
            "changed: late": task("instance", name="late", image="new", replace=True),
        }
    )

    assert_outcomes(played)
    assert [(found.uuid, found.name) for found in admin.instances.list(search="early")] == [
        (before_create.uuid, "early")
    ]
    assert {found.uuid for found in admin.instances.list(search="late")} == {successor.uuid, bystander.uuid}


def test_forks_make_one_object_and_report_one_change(controller, admin):
    tasks = {
        "namespace": task("namespace", name="forks"),
        "key": task("key", namespace="forks", name="ci", dest=str(controller.home / "forks.key")),
        "instance": task("instance", namespace="forks", name="shared", **SMALL),
    }

    played = controller.play(tasks, "--forks", "4", inventory="h1,h2,h3,h4")

    for results in played.by_task.values():
        assert not any(result["failed"] for result in results), played.output
        assert sorted(result["changed"] for result in results) == [False, False, False, True]
    assert len(admin.instances.list(namespace="forks")) == 1


def test_drain_moves_a_pin_and_the_play_leaves_it_there(controller, admin):
    pinned = partial(task, "instance", name="pinned", cpus=1, memory_mb=128, node="c")
    node = partial(task, "node", name="c")
    drain = partial(node, state="drained", destinations=["d"], ignore_pins=True)
    played = controller.play(
        {
            "changed: create": pinned(),
            "changed: check a stuck drain": node(check=True, state="drained"),
            "changed: label and cordon": node(labels={"rack": 4}, purge_labels=False, state="cordoned"),
            "ok: label and cordon again": node(labels={"rack": 4, "pool": "drain"}, state="cordoned"),
            "changed: drain": drain(),
            "ok: drain again": drain(),
            "ok: moved": pinned(),
            "changed: enable": node(state="enabled", labels={"pool": "drain"}),
            "changed: check the way back": pinned(check=True, migrate=True),
            "changed: migrate back": pinned(migrate=True),
            "changed: unpin": pinned(node=""),
            "failed: mistyped": node(name="e", state="drained"),
            "failed: remove a used node": node(state="absent"),
            "ok: remove a missing node": node(name="e", state="absent"),
            "ok: show": task("node_info", name="c"),
        }
    )

    assert_outcomes(played)
    assert "system/pinned cannot move now" in played["changed: check a stuck drain"]["warnings"][0]
    assert [(move["name"], move["to"]) for move in played["changed: drain"]["drain"]["moves"]] == [("pinned", "d")]
    assert played["ok: moved"]["instance"]["placement"]["node"] == "d"
    instance = admin.instances.get("pinned")
    assert (instance.node, instance.placement.node) == ("c", None)
    (shown,) = played["ok: show"]["nodes"]
    assert (shown["scheduling"], shown["labels"]) == ("enabled", {"pool": "drain"})


def test_secrets_reach_their_file_and_no_output(controller, plane):
    home = controller.home
    (home / "notes").write_text("not a key\n")
    admin_key = (plane.state / "admin.key").read_text().strip()
    key = partial(task, "key", namespace="shop", name="ci", dest=str(home / "first.key"))
    lost = partial(key, dest=str(home / "second.key"))
    as_tenant = {"FLEET_NAMESPACE": "shop", "FLEET_KEY_FILE": str(home / "second.key")}
    as_temporary = as_tenant | {"FLEET_KEY_FILE": str(home / "third.key")}
    made = partial(key, name="made", role="operator", tag="role=web", dest=str(home / "fourth.key"))
    played = controller.play(
        {
            "changed: check before the namespace exists": key(check=True),
            "changed: namespace": task("namespace", name="shop"),
            "failed: no file": key(dest=None),
            "failed: no folder": key(dest=str(home / "missing/key")),
            "failed: another file": key(dest=str(home / "notes")),
            "changed: create": key(),
            "ok: again": key(),
            "failed: lost": lost(),
            "changed: rotate": lost(rotate="when_needed"),
            "ok: rotate again": lost(rotate="when_needed"),
            "failed: former secret": key(),
            "failed: tenant": task("namespace", name="other", api_key="") | {"environment": as_tenant},
            "changed: another key": key(name="temporary", dest=str(home / "third.key")),
            "changed: its key": made(api_key="") | {"environment": as_temporary},
            "ok: same rights": made(tag=" role = web"),
            "failed: other role": made(role="viewer"),
            "failed: no tag": made(tag=None),
            "failed: empty tag": made(name="unlimited", tag="", dest=str(home / "fifth.key")),
            "changed: revoke": key(name="temporary", state="absent", with_descendants=True),
        },
        "-vvvv",
        module_defaults={"group/fleet.cloud.all": {"api_key": "{{ vaulted }}"}},
        vars={"vaulted": "{{ lookup('file', lookup('env', 'FLEET_KEY_FILE')) }}"},
    )

    assert_outcomes(played)
    assert played["failed: tenant"]["problem"]["code"] == "forbidden"
    assert [made_key["name"] for made_key in played["changed: revoke"]["descendants"]] == ["made"]
    assert (home / "notes").read_text() == "not a key\n"
    assert (home / "second.key").stat().st_mode & 0o777 == 0o600
    first, second, revoked = ((home / f"{name}.key").read_text().strip() for name in ("first", "second", "third"))
    with Client(plane.url, "shop", second) as tenant:
        assert [listed.name for listed in tenant.keys.list("shop")] == ["ci"]
    with Client(plane.url, "shop", revoked) as tenant, pytest.raises(Unauthenticated):
        tenant.token()
    for secret in (admin_key, first, second, revoked):
        assert secret.rpartition(".")[2] not in played.output


def test_namespace_and_its_claim(controller):
    namespace = partial(task, "namespace", name="ci")
    claim = partial(task, "claim", namespace="ci")
    limits = {"limit_cpus": 2, "limit_memory_mb": 1024, "limit_disk_gb": 10, "expires_in_seconds": 86400}
    played = controller.play(
        {
            "changed: check the namespace": namespace(check=True),
            "changed: namespace": namespace(),
            "ok: namespace again": namespace(),
            "failed: incomplete": claim(limit_cpus=2),
            "changed: check": claim(check=True, **limits),
            "changed: claim": claim(**limits),
            "ok: claim again": claim(**limits, renew_within_seconds=3600),
            "changed: grow": claim(limit_cpus=3),
            "changed: renew": claim(expires_in_seconds=864000, renew_within_seconds=172800),
            "changed: for good": claim(expires_in_seconds=0),
            "failed: too large": claim(limit_cpus=10**6),
            "changed: release": claim(state="absent"),
            "ok: release again": claim(state="absent"),
            "changed: delete": namespace(state="absent"),
            "ok: delete again": namespace(state="absent"),
        }
    )

    assert_outcomes(played)
    assert played["changed: grow"]["diff"] == {"before": {"limit_cpus": 2}, "after": {"limit_cpus": 3}}
    assert played["changed: grow"]["claim"]["expires_at"] == played["changed: claim"]["claim"]["expires_at"]
    assert played["changed: for good"]["claim"]["expires_at"] is None
    assert played["failed: too large"]["problem"]["code"] == "claim_capacity"


def test_quota(controller, admin):
    admin.namespaces.create("limited")
    quota = partial(task, "quota", namespace="limited")
    played = controller.play(
        {
            "changed: check": quota(check=True, limit_cpus=0),
            "ok: still absent": quota(state="absent"),
            "changed: set": quota(limit_cpus=0, limit_instances=2, limit_resources={"gpus": "1"}),
            "ok: again": quota(limit_cpus=0, limit_disk_gb=-1),
            "changed: remove one": quota(limit_instances=-1),
            "failed: negative": quota(limit_cpus=-2),
            "changed: unset": quota(state="absent"),
        }
    )

    assert_outcomes(played)
    left = played["changed: remove one"]["quota"]
    assert (left["limit_cpus"], left["limit_instances"], left["limit_resources"]) == (0, None, {"gpus": 1})
    assert admin.quotas.find("limited") is None


def test_identity_provider_and_grant(controller, admin):
    (controller.home / "first").write_text("sesame-one\n")
    (controller.home / "second").write_text("sesame-two\n")
    grant = partial(task, "grant", namespace="system", email="Kim@example.org")
    with MockProvider() as mock:
        provider = partial(task, "identity_provider", issuer=mock.issuer, client_id="fleet", url="https://f.example/")
        played = controller.play(
            {
                "changed: check the provider": provider(check=True, client_secret_file="first"),
                "changed: check the grant": grant(check=True, role="viewer"),
                "changed: provider": provider(client_secret_file="first"),
                "ok: same provider": provider(client_secret_file="first"),
                "changed: check another secret": provider(check=True, client_secret_file="second"),
                "changed: grant": grant(role="operator", tag="role=web"),
                "ok: same grant": grant(role="operator", tag="role=web"),
                "failed: check a tag on an owner": grant(check=True, role="owner", tag="role=web"),
                "changed: check the deletion": grant(check=True, state="absent"),
                "changed: deletion": grant(state="absent"),
                "changed: removal": task("identity_provider", state="absent"),
            },
            "-vvv",
        )

    assert_outcomes(played)
    assert "sesame-" not in played.output
    assert (admin.identity_provider.find(), admin.grants.list(), admin.grants.people()) == (None, [], [])


def test_custom_resources_and_their_limit(controller, admin):
    admin.namespaces.create("licensed")
    node = partial(task, "node", name="a")
    claim = partial(task, "claim", namespace="licensed")
    instance = partial(task, "instance", name="db", namespace="licensed", **SMALL)
    limits = {"limit_cpus": 2, "limit_memory_mb": 1024, "limit_disk_gb": 10, "expires_in_seconds": 0}
    played = controller.play(
        {
            "changed: declare": node(custom_resources={"licence": "3", "gbit": 5}),
            "ok: declare again": node(custom_resources={"licence": 3, "gbit": 5}),
            "failed: fraction": node(custom_resources={"licence": 1.5}),
            "changed: claim": claim(**limits, limit_resources={"licence": 2, "gpus": 0}),
            "changed: one quota": claim(limit_resources={"licence": 2}),
            "changed: create": instance(custom_resources={"licence": 1, "gbit": 1}),
            "ok: left out": instance(),
            "failed: check too many": instance(check=True, custom_resources={"licence": 4}),
            "changed: resize": instance(custom_resources={"licence": 2}),
            "ok: resize again": instance(custom_resources={"licence": 2, "gbit": 0}),
            "changed: delete": instance(state="absent"),
            "changed: undeclare": node(custom_resources={}),
        }
    )

    assert_outcomes(played)
    assert played["changed: one quota"]["claim"]["limit_resources"] == {"licence": 2}
    assert played["changed: resize"]["instance"]["custom_resources"] == {"licence": 2}
    assert played["changed: undeclare"]["node"]["custom_resources"] == {}


@pytest.fixture
def files_url(controller):
    """The URL of the playbook's folder `files`."""
    files = controller.home / "files"
    files.mkdir()
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=files)) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_image_is_replaced_only_by_a_valid_one(controller, admin, files_url):
    files = controller.home / "files"
    (files / "one-arm64.qcow2").write_bytes(qcow2(2**30))
    (files / "two.qcow2").write_bytes(qcow2(2**31))
    (files / "bad.qcow2").write_bytes(qcow2(backing=512))
    image = partial(task, "image", name="base")
    played = controller.play(
        {
            "changed: check": image(check=True, src="one-arm64.qcow2"),
            "changed: add": image(src="one-arm64.qcow2"),
            "failed: missing file": image(src="three.qcow2"),
            "failed: differs": image(src="two.qcow2"),
            "failed: invalid": image(src="bad.qcow2", replace=True),
            "changed: check a replacement": image(check=True, src="two.qcow2", replace=True),
            "ok: unchanged": image(src="one-arm64.qcow2"),
            "changed: replace": image(src="two.qcow2", replace=True),
            "ok: replace again": image(src="two.qcow2", replace=True),
            "changed: from a URL": image(src=f"{files_url}/one-arm64.qcow2?signature=1", replace=True),
            "ok: signed again": image(src=f"{files_url}/one-arm64.qcow2?signature=2"),
            "changed: remove": image(state="absent"),
            "ok: remove again": image(state="absent"),
        }
    )

    assert_outcomes(played)
    assert played["changed: add"]["image"]["arch"] == "arm64"
    assert played["changed: replace"]["image"]["min_disk_gb"] == 2
    assert admin.images.list() == []


@pytest.fixture
def dead_url():
    with dead_host() as url:
        yield url


def test_errors_show_the_message_of_fleet(controller, plane, admin, dead_url):
    twins = [admin.instances.create(name, cpus=1, memory_mb=64, external=True).uuid for name in ("twin", "other")]
    make_namesake(plane, twins[1], "twin")
    large = partial(task, "instance", name="large", cpus=1, memory_mb=2**20)
    (controller.home / "wrong.yml").write_text("wrong: admin.not-the-secret")
    played = controller.play(
        {
            "failed: refusal": large(),
            "failed: check": large(check=True),
            "failed: wrong key": large(api_key="{{ wrong }}"),
            "failed: unreachable": large(api_url=dead_url),
            "failed: mistyped": large(memory=1),
            "failed: no size": task("instance", name="large"),
            "failed: ambiguous": task("instance", name="twin", state="absent"),
            "changed: by uuid": task("instance", uuid=twins[0], name="other-twin"),
        },
        "-vvvv",
        vars_files=["wrong.yml"],
    )

    assert_outcomes(played)
    for name in ("failed: refusal", "failed: check"):
        problem = played[name]["problem"]
        assert problem["code"] == "out_of_capacity"
        assert problem["remedies"][0]["text"] in played[name]["msg"]
    assert "login failed" in played["failed: wrong key"]["msg"]
    assert "not-the-secret" not in played.output
    assert dead_url in played["failed: unreachable"]["msg"]
    assert "is its URL (FLEET_URL) right?" in played["failed: unreachable"]["msg"]
    assert played["failed: mistyped"]["msg"].startswith("Unsupported parameters: memory.")
    assert played["failed: no size"]["msg"].endswith("needs cpus, memory_mb")
    assert all(uuid in played["failed: ambiguous"]["msg"] for uuid in twins)


def test_failed_task_does_not_quote_a_literal_key(controller, plane, dead_url):
    key = plane.admin_key()
    wrong_key = f"admin.{new_secret()}"
    (controller.home / "literal.yml").write_text(
        f"""\
- hosts: all
  gather_facts: false
  ignore_errors: true
  vars: {{key: {key}}}
  tasks:
    - fleet.cloud.instance: {{api_key: "{{{{ key }}}}", name: large, cpus: 1, memory_mb: 1048576}}
    - fleet.cloud.node_info: {{api_key: {wrong_key}}}
    - fleet.cloud.node_info: api_key={key} api_url={dead_url}
    - {{fleet.cloud.instance: {{api_key: {key}, name: "{{{{ item }}}}"}}, loop: [y, z]}}
    - fleet.cloud.node_info: {{api_key: {key}}}
      failed_when: true
    - fleet.cloud.node_info: {{api_key: {key}}}
      async: 10
    - fleet.cloud.node_info: {{api_key:{key}}}
    - fleet.cloud.node_info: {{api_key_file: {key}}}
"""
    )

    played = controller.run("ansible-playbook", "-i", "nowhere,", "literal.yml", "--diff", "-vvvv")
    module = ("-m", "fleet.cloud.node_info", "-a", f"api_key={wrong_key}")
    ad_hoc = controller.run("ansible", "all", "-i", "nowhere,", *module, code=2)

    output = played.stdout + played.stderr + ad_hoc.stdout + ad_hoc.stderr
    assert key not in output
    assert wrong_key not in output
    assert "ignored=8" in played.stdout
    assert f"Origin: {controller.home}/literal.yml:7:7" in output
    assert "login failed" in ad_hoc.stdout


def test_network_and_an_instance_that_names_it(controller):
    network = partial(task, "network", name="prod")
    settings = {"subnet": "2001:DB8::/64", "gateway": "2001:db8:0::1", "range": "2001:db8::0010-2001:db8::20"}
    settings |= {"second_subnet": "192.0.2.0/24", "second_range": "192.0.2.10-192.0.2.20", "exclude": ["2001:DB8::1F"]}
    member = partial(task, "instance", name="member", networks=["prod"], **SMALL)

    played = controller.play(
        {
            "failed: incomplete": network(),
            "changed: check": network(check=True, node_network="trunk-20"),
            "changed: create": network(node_network="trunk-20", **settings),
            "ok: again": network(node_network="trunk-20", dns=[], **settings),
            "changed: instance": member(),
            "ok: instance again": member(replace=True),
            "changed: clear": network(gateway="", filter=False),
            "failed: other node network": network(node_network="trunk-21"),
            "failed: in use": network(state="absent"),
            "changed: no instance": member(state="absent"),
            "changed: delete": network(state="absent"),
            "ok: delete again": network(state="absent"),
        }
    )

    assert_outcomes(played)
    cleared = played["changed: clear"]["network"]
    assert (cleared["gateway"], cleared["filter"], cleared["addresses_used"]) == (None, False, 1)
    assert (cleared["second_range"], cleared["exclude"]) == ("192.0.2.10-192.0.2.20", ["2001:db8::1f"])


def test_default_restart_of_the_cluster_is_no_drift(controller, admin, request):
    admin.request("PUT", "/admin/config/DEFAULT_RESTART", {"value": "on-failure"})
    request.addfinalizer(lambda: admin.request("PUT", "/admin/config/DEFAULT_RESTART", {"value": "no"}))
    plain = task("instance", name="plain", **SMALL)
    never = task("instance", name="never", restart=False, **SMALL)

    played = controller.play({"changed: plain": plain, "ok: plain": plain, "changed: no": never, "ok: no": never})

    assert_outcomes(played)
    assert [admin.instances.get(name).restart for name in ("plain", "never")] == ["on-failure", "no"]
    for name in ("plain", "never"):
        admin.instances.delete(name).wait()
