"""The provider under the real OpenTofu, against a real API with two simulated nodes."""

import json
import os
import re
import shlex
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import psutil
import pytest

from fleet.cli.app import run
from fleet.client import Client
from fleet.services.audit import domain_audit
from tests.faults.cluster import IMAGE, NODES, Cluster
from tests.provision import OPENTOFU, required
from tests.servers import HOST, wait_until
from tests.support.api.scripted_api import dead_host
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.api_load import Api
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig
from tests.terraform.workspace import Run, Workspace, ended, has_ended, standing_provider

pytestmark = pytest.mark.system

BEFORE_CREATE = "worker_before_hypervisor_create"
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
RULES = [{"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "noisy"}}]
SMALL = """
resource "fleet_instance" "web" {
  name      = "web"
  cpus      = 1
  memory_mb = 64
}
"""
DETAILED = f"""
resource "fleet_instance" "db" {{
  name            = "db"
  cpus            = 1
  memory_mb       = 64
  disk_gb         = 2
  image           = "{IMAGE}"
  ssh_keys        = ["{KEY} me@host\\n"]
  user_data       = "#cloud-config\\nhostname: db\\n"
  tags            = {{ role = "db" }}
  affinity        = {{ prefer_without_tag = ["role=db"] }}
  placement_rules = jsonencode([{{ resource = "virtual_machine", operator = "has_not", tags = {{ role = "noisy" }} }}])
  metadata        = jsonencode({{ owner = "ops" }})
  pin             = "n1"
}}
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    required(OPENTOFU)
    with ExitStack() as stack:
        running = Cluster(stack, [BEFORE_CREATE], None)
        counted = "SELECT 1 FROM cluster_capacity WHERE counted_nodes = 2"
        running.wait(lambda: bool(rows(running.rig.db, counted)), "claims can be granted")
        yield running


def access_to(api: Api) -> dict[str, str]:
    return {"FLEET_URL": f"http://{HOST}:{api.port}", "FLEET_KEY_FILE": str(api.rig.folder / "admin.key")}


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Client]:
    cluster.publish()
    with Client.from_env(environ=access_to(cluster.api)) as admin:
        yield admin
        cluster.release(BEFORE_CREATE)
        for instance in admin.instances.list():
            admin.instances.update(instance, protected=False)
            admin.instances.delete(instance).wait(WAIT_SECONDS_MAX)


@pytest.fixture(scope="module")
def running_provider(cluster: Cluster) -> Iterator[dict[str, str]]:
    with standing_provider(access_to(cluster.api)) as variable:
        yield variable


@pytest.fixture
def tofu(client: Client, running_provider: dict[str, str], tmp_path: Path) -> Workspace:
    return Workspace(tmp_path, running_provider)


@pytest.fixture
def launching(cluster: Cluster, client: Client, tmp_path: Path) -> Workspace:
    """OpenTofu starts the installed provider itself, as it does for users."""
    return Workspace(tmp_path, access_to(cluster.api))


def with_arguments(*lines: str) -> str:
    return SMALL.replace("}", "\n".join(["disk_gb = 1", *lines, "}"]))


def test_data_disks_change_in_place(client: Client, tofu: Workspace) -> None:
    def sizes() -> dict[str, int]:
        return {disk.name: disk.size_gb for disk in client.instances.get(uuid).data_disks}

    tofu.write(with_arguments("protected = true", "data_disks = { data = { size_gb = 1 } }"))
    tofu.apply()
    uuid = tofu.uuid("web")
    tofu.edit("data = { size_gb = 1 }", "logs = { size_gb = 1, snapshot = false }, data = { size_gb = 2 }")
    assert tofu.apply() == {"fleet_instance.web": "update"}
    tofu.assert_no_change()
    tofu.edit("size_gb = 2", "size_gb = 1")
    assert "cannot shrink" in tofu.fail("plan").words

    tofu.write(with_arguments('tags = { role = "db" }'))
    tofu.apply()
    tofu.write(with_arguments(f'image = "{IMAGE}"'))
    assert "destroys all data on disk data (2 GiB), disk logs (1 GiB)" in tofu.succeed("plan").words
    tofu.write(with_arguments('data_disks = { new = { size_gb = 1, pool = "defualt" } }'))
    assert "did you mean" in tofu.fail("apply", "-auto-approve").words
    assert sizes() == {"data": 2, "logs": 1}

    client.instances.update(uuid, protected=True)
    tofu.write(with_arguments("data_disks = { data = { size_gb = 2 } }"))
    assert "loses all data on disk logs (1 GiB)" in tofu.succeed("plan", "-out=saved").words
    client.instances.add_disk(uuid, "later", size_gb=1).wait(WAIT_SECONDS_MAX)
    tofu.succeed("apply", "saved")
    assert sizes() == {"data": 2, "later": 1}


def test_changed_pools_move_the_disks(client: Client, tofu: Workspace) -> None:
    tofu.write(with_arguments('pool = "bulk"', 'data_disks = { data = { size_gb = 1, pool = "default" } }'))
    tofu.apply()
    tofu.write(with_arguments('pool = "default"', 'data_disks = { data = { size_gb = 2, pool = "bulk" } }'))

    assert tofu.apply() == {"fleet_instance.web": "update"}

    tofu.assert_no_change()
    instance = client.instances.get(tofu.uuid("web"))
    assert (instance.pool, [(disk.pool, disk.size_gb) for disk in instance.data_disks]) == ("default", [("bulk", 2)])


def test_create_from_a_snapshot_names_all_its_disks_or_none(client: Client, tofu: Workspace) -> None:
    disks = [{"name": "data", "size_gb": 1}]
    client.instances.create("source", cpus=1, memory_mb=64, disk_gb=1, data_disks=disks).wait(WAIT_SECONDS_MAX)
    client.operations.wait(client.snapshots.create("source", name="both").operation_id, WAIT_SECONDS_MAX)

    tofu.write(with_arguments('snapshot = "both"', "data_disks = {}"))
    assert "lacks these disks of snapshot both: data" in tofu.fail("apply", "-auto-approve").words
    tofu.edit("data_disks = {}", "")
    tofu.apply()

    assert tofu.stored("web")["attributes"]["data_disks"].keys() == {"data"}
    tofu.assert_no_change()


def test_life_of_instances_an_image_and_a_claim(cluster: Cluster, client: Client, tofu: Workspace) -> None:
    client.namespaces.create("team")
    shutil.copy(cluster.folder / IMAGE, tofu.folder / "disk.img")
    tofu.write("""
        resource "fleet_image" "disk" {
          name   = "disk"
          source = abspath("disk.img")
        }
        resource "fleet_claim" "team" {
          namespace       = "team"
          limit_cpus      = 1
          limit_memory_mb = 1024
          limit_disk_gb   = 10
        }
        resource "fleet_instance" "web" {
          count     = 2
          name      = "web-${count.index}"
          cpus      = 1
          memory_mb = 64
          disk_gb   = fleet_image.disk.min_disk_gb + 1
          image     = fleet_image.disk.id
          tags      = { role = "web", image = "sha256-${fleet_image.disk.sha256}", unset = null }
        }
        resource "fleet_instance" "app" {
          for_each  = toset(["app"])
          name      = each.key
          namespace = fleet_claim.team.namespace
          cpus      = 1
          memory_mb = 128
          user_data = "#cloud-config\\n# ${fleet_instance.web[0].id} ${join(",", fleet_instance.web[0].addresses)}\\n"
          protected = true
        }
    """)
    web = {f"fleet_instance.web[{index}]" for index in range(2)}
    app = 'fleet_instance.app["app"]'

    assert tofu.apply() == dict.fromkeys([*web, app, "fleet_image.disk", "fleet_claim.team"], "create")
    first = client.instances.get("web-0")
    assert (first.state, first.disk_gb, first.image) == ("running", 2, "disk")
    assert first.tags == {"role": "web", "image": f"sha256-{client.images.get('disk').sha256}"}
    of_tenant = client.instances.get(tofu.uuid("app"))
    assert (of_tenant.namespace, of_tenant.protected) == ("team", True)
    assert "Warning" not in tofu.assert_no_change().output

    client.instances.update("web-0", tags={"role": "changed", "added": "by hand"})
    client.instances.delete("web-1").wait(WAIT_SECONDS_MAX)
    assert tofu.apply() == {"fleet_instance.web[0]": "update", "fleet_instance.web[1]": "create"}
    assert client.instances.get(first.uuid).tags == first.tags

    tofu.edit("memory_mb = 64", f"memory_mb = 96\nplacement_rules = jsonencode({RULES})".replace("'", '"'))
    tofu.edit("min_disk_gb + 1", "min_disk_gb + 2")
    tofu.edit("limit_cpus      = 1", "limit_cpus = 2\nexpires_in_seconds = 3600")
    assert tofu.apply() == dict.fromkeys([*web, "fleet_claim.team"], "update")
    changed = client.instances.get(first.uuid)
    assert (changed.memory_mb, changed.disk_gb, changed.placement_rules) == (96, 3, RULES)
    [claim] = client.claims.list("team")
    assert (claim.limit_cpus, claim.expires_at is None) == (2, False)

    tofu.edit("min_disk_gb + 2", "min_disk_gb")
    assert "the disk has 3 GiB and cannot shrink to 1" in tofu.fail("plan").words
    tofu.edit("min_disk_gb", "min_disk_gb + 2")

    tofu.edit("#cloud-config", "#cloud-config\\n# another")
    protected = tofu.uuid("app")
    assert "instance app is protected" in tofu.fail("apply", "-auto-approve").words
    assert tofu.uuid("app") == protected
    client.instances.update(protected, protected=False)
    tofu.edit("protected = true", "")
    assert tofu.apply() == {app: "replace"}
    assert client.instances.get(protected).state == "deleted"

    tofu.succeed("destroy", "-auto-approve")
    assert (client.instances.list(), client.claims.list("team")) == ([], [])
    assert [image.name for image in client.images.list()] == [IMAGE]


def test_plan_that_would_delete_a_protected_instance_fails(client: Client, tofu: Workspace) -> None:
    def refusal(*words: str) -> str:
        return tofu.fail(*words, "-auto-approve").words

    other = SMALL.replace("web", "other")
    tofu.write(SMALL + other)
    tofu.apply()
    uuid = tofu.uuid("web")
    client.instances.update(uuid, protected=True)  # neither the state nor the configuration has it

    destroyed = refusal("destroy", "-refresh=false")
    assert "instance web is protected, and this plan would destroy it" in destroyed
    assert f"fleet instance update {uuid} --unprotect" in destroyed
    replace_both = ("-replace=fleet_instance.web", "-replace=fleet_instance.other")
    assert "this plan would replace it" in refusal("apply", *replace_both)
    tofu.write(with_arguments("protected = false", f'image = "{IMAGE}"'))
    assert "would replace it for its new image" in refusal("apply")
    tofu.write("")
    assert "would destroy it" in refusal("apply")
    tofu.write(SMALL)
    tofu.succeed("taint", "fleet_instance.web")
    assert "untaint ADDRESS" in refusal("apply")
    assert {instance.uuid for instance in client.instances.list()} == {uuid, tofu.uuid("other")}

    client.instances.update(uuid, protected=False)
    assert tofu.apply() == {"fleet_instance.web": "replace", "fleet_instance.other": "delete"}


def test_data_sources(client: Client, tofu: Workspace) -> None:
    def create(name: str, **fields) -> str:
        return client.instances.create(name, cpus=1, memory_mb=64, **fields).wait(WAIT_SECONDS_MAX).uuid

    def block(kind: str, name: str, *lines: str) -> str:
        return "\n".join([f'data "fleet_{kind}" "{name}" {{', *lines, "}\n"])

    client.namespaces.create("readers")
    client.nodes.label("n2", {"disk": "ssd"})
    web = create("web", tags={"role": "web"}, disk_gb=1, data_disks=[{"name": "data", "size_gb": 1}])
    create("db", tags={"role": "db"})
    create("web", namespace="readers", tags={"role": "web"})
    sources = {
        ("instance", "by_name"): ['name = "web"'],
        ("instance", "by_id"): ["id = data.fleet_instance.by_name.id"],
        ("instances", "own"): ['tag_keys = ["role"]'],
        ("instances", "all"): ['tags = { role = "web" }', "all_namespaces = true"],
        ("instances", "none"): ['state = "stopped"'],
        ("image", "one"): [f'name = "{IMAGE}"'],
        ("images", "all"): [f'name_prefix = "{IMAGE[:2]}"'],
        ("images", "none"): ['firmware = "uefi"'],
        ("node", "one"): ['name = "n2"'],
        ("nodes", "ssd"): ['labels = { disk = "ssd" }', 'state = "active"'],
    }
    tofu.write("".join(block(*address, *lines) for address, lines in sources.items()))

    tofu.succeed("apply", "-auto-approve")

    resources = json.loads((tofu.folder / "terraform.tfstate").read_text())["resources"]
    read = {
        f"{one['type']}.{one['name']}".removeprefix("fleet_"): one["instances"][0]["attributes"] for one in resources
    }
    found = read["instance.by_name"]
    assert (found["id"], found["namespace"], found["tags"]) == (web, "system", {"role": "web"})
    assert found["data_disks"] == {"data": {"size_gb": 1, "pool": "default", "snapshot": True}}
    assert found == read["instance.by_id"] == read["instances.own"]["instances"][1]
    assert read["instances.own"]["names"] == ["db", "web"]
    assert {one["namespace"] for one in read["instances.all"]["instances"]} == {"system", "readers"}
    assert read["instances.none"]["instances"] == read["images.none"]["images"] == []
    assert read["image.one"]["sha256"] == client.images.get(IMAGE).sha256
    assert read["images.all"]["images"] == [read["image.one"]]
    assert read["nodes.ssd"]["nodes"] == [read["node.one"]]

    wrong = [
        block("instance", "typo", 'name = "wbe"'),
        block("image", "unknown", f'name = "{IMAGE}x"'),
        block("node", "unknown", 'name = "N2"'),
        block("nodes", "typo", 'scheduling = "cordon"'),
    ]
    tofu.write("".join(wrong))
    words = tofu.fail("plan").words
    assert "the namespace system has no instance called wbe; did you mean web?" in words
    assert f"no image is called {IMAGE}x; did you mean {IMAGE}?" in words
    assert "no node is called N2; did you mean n2?" in words
    assert "scheduling: must be one of enabled, cordoned, draining" in words

    key = client.keys.create("readers", "tofu").key
    as_tenant = f'provider "fleet" {{\nnamespace = "readers"\nkey = "{key}"\n}}\n'
    tofu.write(as_tenant + block("instance", "foreign", f'id = "{web}"') + block("nodes", "hidden"))
    words = tofu.fail("plan").words
    assert f"no instance has the id {web}" in words
    assert "only the admin can see nodes, and the provider is logged in to readers" in words


def test_import_plans_no_change(cluster: Cluster, client: Client, tofu: Workspace) -> None:
    client.namespaces.create("lab")
    client.claims.create("lab", limit_cpus=1, limit_memory_mb=512, limit_disk_gb=5, expires_in_seconds=3600)
    network = {
        "networks": ["lan", "dmz"],
        "fixed_addresses": {"lan": {"search": ["lab.example"]}, "dmz": {"dns": ["192.0.2.1"]}},
    }
    client.instances.create("web", namespace="lab", cpus=1, memory_mb=64, user_data="#!/bin/sh\n", **network).wait()
    web = SMALL.replace("}", "".join(f"{name} = {json.dumps(value)}\n" for name, value in network.items()) + "}")
    client.instances.create(
        "db",
        cpus=1,
        memory_mb=64,
        disk_gb=2,
        image=IMAGE,
        ssh_keys=[KEY],
        user_data="#cloud-config\nhostname: db\n",
        tags={"role": "db"},
        metadata={"owner": "ops", "affinity": {"prefer_without_tag": ["role=db"]}},
        placement_rules=RULES,
        placement={"node": "n1"},
    ).wait()
    others = f"""
        resource "fleet_image" "disk" {{
          name   = "{IMAGE}"
          source = "{cluster.folder / IMAGE}"
        }}
        resource "fleet_claim" "lab" {{
          namespace          = "lab"
          limit_cpus         = 1
          limit_memory_mb    = 512
          limit_disk_gb      = 5
          expires_in_seconds = 3600
        }}
    """
    ids = {"instance.db": "db", "instance.web": "lab/web", "image.disk": IMAGE, "claim.lab": "lab"}
    imports = "".join(f'import {{\nto = fleet_{address}\nid = "{name}"\n}}\n' for address, name in ids.items())
    tofu.write(DETAILED + web + others + imports)

    assert tofu.apply() == {f"fleet_{address}": "import" for address in ids}
    tofu.assert_no_change()

    tofu.edit("hostname: db", "hostname: other")
    execute(cluster.rig.db, "UPDATE namespace_claims SET expires_at = created_at")
    assert tofu.changes("plan") == {"fleet_instance.db": "replace", "fleet_claim.lab": "replace"}
    client.claims.delete("lab", tofu.uuid("lab"))

    tenant_key = client.keys.create("lab", "tofu").key
    tofu.write(f'{DETAILED}provider "fleet" {{\nnamespace = "lab"\nkey = "{tenant_key}"\n}}')
    assert "instance db belongs to the namespace system" in tofu.fail("plan").words


def test_tenant_cannot_lift_the_admins_protection(client: Client, tofu: Workspace) -> None:
    client.namespaces.create("shop")
    key = client.keys.create("shop", "terraform").key
    tofu.write(with_arguments("protected = true") + f'provider "fleet" {{\nnamespace = "shop"\nkey = "{key}"\n}}')
    tofu.apply()
    uuid = tofu.uuid("web")
    assert tofu.stored("web")["attributes"]["protected_by"] == "owner"

    client.instances.update(uuid, protected=True)
    tofu.edit("protected = true", "protected = false")

    assert "only the admin can lift that" in tofu.fail("plan").words


def test_moves_failures_and_restores_plan_no_change(cluster: Cluster, client: Client, tofu: Workspace) -> None:
    tofu.write(DETAILED.replace("n1", "n2"))
    tofu.apply()
    tofu.write(DETAILED)
    assert tofu.apply() == {"fleet_instance.db": "update"}
    assert client.instances.get("db").node == "n1"

    client.tasks.wait(client.nodes.drain("n1", ignore_pins=True), WAIT_SECONDS_MAX)
    client.nodes.uncordon("n1")
    assert client.instances.get("db").placement.node == "n2"
    tofu.assert_no_change()
    tofu.edit('role = "db"', 'role = "primary"')
    assert tofu.apply() == {"fleet_instance.db": "update"}
    assert client.instances.get("db").node == "n2"

    snapshot = client.snapshots.wait(client.snapshots.create("db"), WAIT_SECONDS_MAX)
    client.instances.stop("db").wait(WAIT_SECONDS_MAX)
    client.instances.restore("db", snapshot.uuid).wait(WAIT_SECONDS_MAX)
    tofu.assert_no_change()

    cluster.lose("n2")
    execute(cluster.rig.db, "UPDATE nodes SET worker = NULL WHERE name = 'n2'")  # saves two timeouts
    task = client.nodes.evacuate("n2", fenced=True)
    cluster.wait(lambda: client.tasks.get(task).finished_at is not None, "the evacuation leaves it behind")
    assert "instance db is in state lost" in tofu.assert_no_change().words

    task = client.nodes.evacuate("n2", fenced=True, restore=True)
    client.tasks.wait(task, WAIT_SECONDS_MAX)
    assert client.instances.get("db").node == "n1"
    assert "Warning" not in tofu.assert_no_change().output
    cluster.revive("n2")
    cluster.wait(lambda: not cluster.rig.driver("n2").domains(), "the returning node removes its copy")
    client.nodes.uncordon("n2")


def test_unknown_user_data_replaces_only_if_it_differs(client: Client, tofu: Workspace) -> None:
    script = 'resource "terraform_data" "script" {\ninput = "#!/bin/sh"\ntriggers_replace = "first"\n}'
    tofu.write(script + SMALL.replace("}", "user_data = terraform_data.script.output\n}"))
    tofu.apply()
    uuid = tofu.uuid("web")

    tofu.edit("first", "second")
    assert "only the apply will know user_data" in tofu.succeed("apply", "-auto-approve").words
    assert tofu.uuid("web") == uuid

    tofu.edit("/bin/sh", "/bin/bash")
    assert "must be replaced for its new user_data" in tofu.fail("apply", "-auto-approve").words
    assert client.instances.get(uuid).state == "running"
    assert tofu.apply() == {"fleet_instance.web": "replace"}


def test_instances_move_to_where_their_new_arguments_hold(client: Client, tofu: Workspace) -> None:
    def apply(run=tofu.succeed, **arguments: list[str]) -> Run:
        blocks = (
            SMALL.replace("web", name).replace("}", "\n".join([*lines, "}"])) for name, lines in arguments.items()
        )
        tofu.write("".join(blocks))
        return run("apply", "-auto-approve")

    def nodes() -> list[str]:
        return [client.instances.get(name).node for name in "ab"]

    def in_rack(rack: str) -> str:
        return f'node_labels = {{ rack = "{rack}" }}'

    apart = ['tags = { role = "db" }', 'affinity = { require_without_tag = ["role=db"] }']
    after_a = "depends_on = [fleet_instance.a]"
    client.nodes.label("n1", {"rack": "r1"})
    client.nodes.label("n2", {"rack": "r2"})
    apply(a=['pin = "n1"', in_rack("r1")], b=['pin = "n2"', apart[0]])

    apply(a=['pin = "n2"', in_rack("r2"), *apart], b=['pin = "n1"', *apart, after_a])
    assert nodes() == ["n2", "n1"]

    refused = apply(tofu.fail, a=[in_rack("r3")], b=[after_a])
    assert "rack=r3" in refused.words
    stayed = client.instances.get("a")
    assert (stayed.placement.node, stayed.placement.labels, stayed.tags) == ("n2", {"rack": "r2"}, {"role": "db"})

    client.instances.update("b", affinity=None)
    apply(a=[in_rack("r1"), apart[0]], b=[apart[0]])
    assert nodes() == ["n1", "n1"]

    apply(a=apart, b=apart)
    assert sorted(nodes()) == ["n1", "n2"]
    tofu.assert_no_change()


def test_instance_shrinks_before_it_moves(client: Client, tofu: Workspace) -> None:
    client.instances.create("filler", cpus=2, memory_mb=64, placement={"node": "n2"}).wait(WAIT_SECONDS_MAX)
    tofu.write(SMALL.replace("= 1", '= 2\npin = "n1"'))
    tofu.apply()
    client.instances.stop("web").wait(WAIT_SECONDS_MAX)  # a running guest may keep its vCPUs

    tofu.write(SMALL.replace("= 1", '= 1\npin = "n2"'))
    tofu.apply()

    assert client.instances.get("web").node == "n2"


def test_rebuilt_ledger_plans_no_change(
    cluster: Cluster, tofu: Workspace, tmp_path: Path, redis_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    tofu.write(DETAILED)
    tofu.apply()
    (tmp_path / "rebuilt").mkdir()
    empty_database = cluster.mariadb.url(cluster.mariadb.create_database())

    with closing(Rig(tmp_path / "rebuilt", empty_database, redis_url)) as rig, closing(Api(rig)) as api:
        for node in NODES:
            for domain in cluster.rig.driver(node).domains():
                rig.driver(node).put(domain)
        rig.start_worker()
        for name, value in rig.environment.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr("fleet.telemetry.SYSTEM_LOG", tmp_path / "no-log")
        wait_until(
            lambda: not domain_audit.audit(rig.context).unanswered,
            seconds=WAIT_SECONDS_MAX,
            what="both nodes answer",
            poll_seconds=0.5,
        )
        assert run(["ctl", "rebuild-ledger"]) == 0
        assert rig.instance(tofu.uuid("db")).origin == "rebuilt"

        url, key_file = access_to(api).values()
        tofu.write(f'{DETAILED}provider "fleet" {{\nurl = "{url}"\nkey_file = "{key_file}"\n}}')
        tofu.assert_no_change()
        (tofu.folder / "terraform.tfstate").unlink()
        assert "cannot compare" in tofu.succeed("import", "fleet_instance.db", "db").words
        tofu.assert_no_change()


def test_apply_after_a_kill_makes_no_duplicate(cluster: Cluster, client: Client, launching: Workspace) -> None:
    launching.write(SMALL.replace("}", "count = 1\n}"))
    is_creating = cluster.hold(BEFORE_CREATE)
    with launching.started("apply", "-auto-approve") as process:
        cluster.wait(is_creating, "the worker has the create")
        providers = psutil.Process(process.pid).children()
        process.kill()
    cluster.release(BEFORE_CREATE)
    assert providers
    cluster.wait(lambda: all(map(has_ended, providers)), "the provider follows OpenTofu")

    refused = launching.fail("apply", "-auto-approve")

    [instance] = client.instances.list()
    [command] = re.findall(r"(?m)^ *tofu (import .*)$", refused.output)
    [address] = re.findall(r"(?m)^ *with (.*),$", refused.output)
    assert command == f"import 'ADDRESS' {instance.uuid}"
    launching.succeed(*shlex.split(command.replace("ADDRESS", address)))
    launching.assert_no_change()


def test_failed_waits_store_the_uuid(cluster: Cluster, client: Client, launching: Workspace) -> None:
    launching.write(SMALL)
    is_creating = cluster.hold(BEFORE_CREATE)
    with launching.started("apply", "-auto-approve") as process:
        cluster.wait(is_creating, "the worker has the create")
        os.killpg(process.pid, signal.SIGINT)  # as Ctrl-C does
        assert "the wait was interrupted" in ended(process).words
    assert (launching.uuid("web"), launching.stored("web")["status"]) == (client.instances.get("web").uuid, "tainted")

    launching.write(SMALL.replace("web", "slow") + 'provider "fleet" { wait_seconds = 1 }')
    assert "is not done after 1s" in launching.fail("apply", "-auto-approve", "-target=fleet_instance.slow").words
    slow = client.instances.get("slow").uuid
    assert (launching.uuid("slow"), launching.stored("slow")["status"]) == (slow, "tainted")

    cluster.release(BEFORE_CREATE)
    launching.write(SMALL.replace("web", "slow"))
    assert launching.apply() == {"fleet_instance.web": "delete", "fleet_instance.slow": "replace"}
    assert [instance.uuid for instance in client.instances.list()] == [launching.uuid("slow")]


def test_problems_are_shown_in_fleets_words_and_without_the_key(cluster: Cluster, launching: Workspace) -> None:
    key = (cluster.folder / "admin.key").read_text().strip()
    wrong_key = f"{key[:-6]}wrong0"
    log = launching.folder / "trace.log"
    tracing = {"TF_LOG": "trace", "TF_LOG_PATH": str(log), "FLEET_KEY_FILE": ""}
    launching.write(SMALL.replace("= 1", "= 4") + f'provider "fleet" {{ key = "{key}" }}')

    refused = launching.fail("apply", "-auto-approve", **tracing)
    with dead_host() as url:
        unreachable = launching.fail("plan", FLEET_URL=url, **tracing)
    launching.edit(key, wrong_key)
    denied = launching.fail("plan", **tracing)

    assert "Ask for 3 vCPUs instead of 4" in refused.words
    assert "out_of_capacity; fleet decision show" in refused.words
    assert "the namespace or its key is wrong" in denied.words
    assert f"{url} does not answer" in unreachable.words
    everything = refused.output + denied.output + unreachable.output + log.read_text()
    assert "ConfigureProvider" in log.read_text()
    assert key[:-6] not in everything


def test_custom_resources_and_quotas_change_in_place(tofu: Workspace, client: Client) -> None:
    client.nodes.update("n1", custom_resources={"licence": 3, "gbit": 5})
    client.namespaces.create("licensed")
    tofu.write("""
        resource "fleet_claim" "team" {
          namespace       = "licensed"
          limit_cpus      = 1
          limit_memory_mb = 1024
          limit_disk_gb   = 0
          limit_resources = { gpus = 1, licence = null }
        }
        resource "fleet_instance" "db" {
          name             = "licensed-db"
          cpus             = 1
          memory_mb        = 64
          custom_resources = { licence = 1, gbit = 2 }
        }
    """)
    tofu.apply()
    tofu.assert_no_change()

    tofu.edit("gpus = 1, licence = null", "licence = 2")
    tofu.edit("licence = 1, gbit = 2", "licence = 3")

    assert set(tofu.apply().values()) == {"update"}
    tofu.assert_no_change()
    assert client.instances.get("licensed-db").custom_resources == {"licence": 3}
    assert client.claims.active("licensed").limit_resources == {"licence": 2}
    tofu.succeed("destroy", "-auto-approve")
