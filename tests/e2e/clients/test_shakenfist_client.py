"""The unchanged `shakenfist-client` from PyPI against a cluster of simulated nodes."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.servers import free_port, wait_until
from tests.support.api.scripted_api import dead_host
from tests.support.api.served import As, Ended
from tests.support.guests.cdroms import boot_cdrom
from tests.support.programs import outside_tools
from tests.support.programs.forking_plane import ForkingPlane

pytestmark = pytest.mark.system

NODES = ("sim-1", "sim-2", "sim-3")
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl me\n"
SECONDS_MAX = 240
LIBRARY = """
import json
from shakenfist_client import apiclient

client = apiclient.Client()

def create(name, cpus=1, **options):
    return client.create_instance(name, cpus, 128, [], [{"size": 1}], None, None, namespace="lib", **options)

client.create_namespace("lib")
db = create("db", force_placement="sim-3")
client.set_instance_metadata_item(db["uuid"], "tags", ["lib-db"])
near = create("near", metadata={"affinity": {"require_with_tag": ["lib-db"]}})
try:
    create("huge", cpus=999)
except apiclient.InsufficientResourcesException as error:
    refusal = json.loads(error.text)
resources = client.get_cluster_resources()
client.delete_all_instances("lib")
client.delete_namespace("lib")
print(json.dumps([near, refusal, resources, client.get_namespace("lib")]))
"""


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    nodes = [{"name": name, "cpu_threads": 16, "memory_mb": 65_536, "disk_gb": 500} for name in NODES]
    with ForkingPlane(port=free_port(), state=tmp_path_factory.mktemp("sf"), simulated=nodes) as running:
        yield running


@pytest.fixture(scope="module")
def admin_key(plane):
    return (plane.state / "admin.key").read_text().strip()


@pytest.fixture(scope="module")
def admin(plane, admin_key):
    with As.login(plane.url, "system", admin_key) as caller:
        yield caller


@pytest.fixture(scope="module")
def run(plane, admin_key, tmp_path_factory):
    """Run a program of the client's environment. No output has a stack trace or the key."""
    home = tmp_path_factory.mktemp("home")

    def command(*words, tool="shakenfist-client", **more):
        environment = {
            "PATH": f"{outside_tools.bin_folder(tool)}{os.pathsep}{os.defpath}",
            "HOME": str(home),
            "LC_ALL": "C.UTF-8",
            "PYTHONPYCACHEPREFIX": sys.pycache_prefix or "",
            "SHAKENFIST_API_URL": f"{plane.url}/sf",
            "SHAKENFIST_NAMESPACE": "system",
            "SHAKENFIST_KEY": admin_key,
        }
        done = subprocess.run(
            words,
            env=environment | more,
            cwd=home,
            input="",
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        assert "Traceback" not in done.stdout + done.stderr
        assert admin_key not in done.stdout + done.stderr
        return Ended(done.returncode, done.stdout, done.stderr)

    return command


@pytest.fixture(scope="module")
def sf(run):
    def command(line, *words, **environment):
        ended = run("sf-client", "--async", "block", *line.split(), *words, **environment)
        assert ended.code == 0, ended
        return ended

    return command


def carry_out(admin, uuid, kind, body):
    operation = admin.post(f"/instances/{uuid}/{kind}", body).raise_for_status().json()["operation_id"]
    await_done(admin, operation)


def await_done(admin, operation):
    def is_done():
        return admin.get(f"/operations/{operation}").json()["state"] == "done"

    wait_until(is_done, seconds=SECONDS_MAX, what=f"the operation {operation}")


def test_nodes(sf):
    assert "sim-3" in sf("node list").out
    assert {"name:sim-1", "state:created", "hypervisor:True"} <= set(sf("--simple node show sim-1").out.splitlines())
    assert len(sf("--json node events sim-1 --limit 1 --type audit").json) == 1


def test_life_of_a_tenants_instance(sf, admin, tmp_path):
    sf("namespace create shop")
    sf("namespace add-key shop ci the-first-secret-of-shop")
    sf("--namespace shop --key the-first-secret-of-shop namespace update-key shop ci the-second-secret-of-shop")
    tenant = {"SHAKENFIST_NAMESPACE": "shop", "SHAKENFIST_KEY": "the-second-secret-of-shop"}
    (tmp_path / "key.pub").write_text(KEY)
    (tmp_path / "user-data").write_text("#cloud-config\n")
    files = f"-i {tmp_path}/key.pub -u {tmp_path}/user-data"

    assert "keyname,ci" in sf("--simple namespace show shop", **tenant).out
    web = sf(f'--json instance create web 2 256 -d 8@debian:12 -p sim-2 {files} -m tags=["web"]', **tenant).json
    assert (web["state"], web["power_state"], web["node"]) == ("created", "on", "sim-2")
    assert (web["ssh_key"], web["user_data"]) == (KEY, "I2Nsb3VkLWNvbmZpZwo=")
    near = sf('--simple instance create near 1 128 -D size=1 -m affinity={"require_with_tag":["web"]}', **tenant).out
    assert {"node:sim-2", "metadata,affinity,{'require_with_tag': ['web']}"} <= set(near.splitlines())

    sf("instance poweroff web", **tenant)
    assert f"{web['uuid']},web,shop,2,256,sim-2,off,created," in sf("--simple instance list", **tenant).out
    sf("instance poweron web", **tenant)
    assert admin.get(f"/instances/{web['uuid']}").json()["state"] == "running"
    sf("instance reboot web", **tenant)
    sf("instance set-metadata web owner ada", **tenant)
    assert "owner   : ada" in sf("instance show web", **tenant).out
    assert "schedule inputs" in sf("instance events web", **tenant).out

    assert sf("--json instance delete near --namespace shop").json["state"] == "deleted"
    sf("namespace clean --confirm", **tenant)
    sf("namespace delete shop")
    assert "shop" not in sf("namespace list").out


def test_cdroms(sf, admin, tmp_path):
    (tmp_path / "installer.iso").write_bytes(boot_cdrom("installer"))
    admin.post("/images", {"name": "installer", "path": str(tmp_path / "installer.iso")}).raise_for_status()

    typed = sf("--json instance create box 1 128 -d 8 -D type=cdrom,base=installer --uefi --configdrive none").json
    short = sf("--json instance create live 1 128 -d 1@installer -d 8").json

    for created, firmware in ((typed, "uefi"), (short, "bios")):
        native = admin.get(f"/instances/{created['uuid']}").json()
        assert (native["state"], native["cdroms"], native["disk_gb"]) == ("running", ["installer"], 8)
        assert native["virtual_hardware"].items() >= {"firmware": firmware, "seed": False, "tablet": True}.items()
    ejected = admin.delete(f"/instances/{typed['uuid']}/cdroms/1").raise_for_status().json()
    await_done(admin, ejected["operation_id"])
    assert sf("--json instance show box").json["disk_spec"] == typed["disk_spec"]
    assert "cdrom" in sf("instance show box").out
    assert sf("--json instance delete box").json["state"] == "deleted"


def test_library(run):
    ended = run("python", "-c", LIBRARY)
    near, refusal, resources, namespace = ended.json

    assert (near["state"], near["node"]) == ("created", "sim-3")
    assert refusal["code"] == "out_of_capacity"
    assert resources["per_node"]["sim-3"]["cpu_committed"] >= 2
    assert resources["total"]["ram_available"] > 0
    assert namespace["state"] == "deleted"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("instance create big 99 1024 -d 1", "Insufficient Resources: "),
        ("instance create vm 1 128 -d 1 -d 2@debian", "leave out 'debian' for a blank disk"),
        ("instance create vm 1 128 -d 1 -n lan", "network: fleet has no virtual networks"),
        ("instance create live 1 128 -D type=cdrom,base=installer", "needs a disk beside its CD-ROM"),
        ("instance show absent", "Resource not found: no such instance"),
        ("instance execute vm ls", "fleet runs no commands in guests"),
        ("network list", "fleet has no virtual networks"),
        ("namespace add-key system ci hunter2", "key: must be 16-255 printable characters"),
        ("--key wrong instance list", "the namespace or its key is wrong"),
        ("--apiurl {url} instance list", "add /sf to SHAKENFIST_API_URL"),
        ("--apiurl {url}/sf/ instance list", "must end in /sf, without a slash"),
        ("--apiurl {dead}/sf instance list", "Unable to connect to server"),
    ],
)
def test_refusal_is_printed_without_a_stack_trace(run, plane, line, message):
    with dead_host() as dead:
        ended = run("sf-client", *line.format(url=plane.url, dead=dead).split())

    assert ended.code == 1
    assert message in ended.out + ended.err


def test_ansible_module_replaces_no_healthy_instance(run, sf, admin, tmp_path):
    tool = "shakenfist-client-ansible"
    [modules] = outside_tools.bin_folder(tool).parent.glob("lib/*/site-packages/shakenfist_client/ansible")
    admin.post("/auth/namespaces", {"name": "play"}).raise_for_status()
    native = {"name": "native", "namespace": "play", "cpus": 1, "memory_mb": 128, "disk_gb": 1, "image": "debian"}
    native["data_disks"] = [{"name": "data", "size_gb": 2}]
    native_uuid = admin.post("/instances", native).json()["uuid"]
    same = {"name": "native", "namespace": "play", "cpu": 1, "ram": 128, "disks": ["1@debian", "2"]}
    app = same | {"name": "app", "ssh_key": KEY, "user_data": "I2Nsb3VkLWNvbmZpZwo=", "metadata": {"tags": ["app"]}}
    app["video"] = None
    # This request has null side channels, and a disk with two of its four keys.
    typed_uuid = sf("--json instance create typed 1 128 -D size=1,base=debian -D size=2 --namespace play").json["uuid"]
    typed = same | {"name": "typed"}
    old_name = same | {"name": "old-name"}

    def play(*instances):
        """Return the result of each task."""
        tasks = [
            {"sf_instance": instance, "register": f"r{position}", "ignore_errors": True}
            for position, instance in enumerate(instances)
        ]
        results = f"{{{{ [{', '.join(task['register'] for task in tasks)}] | to_json }}}}"
        tasks.append({"copy": {"content": results, "dest": str(tmp_path / "results")}})
        variables = {"ansible_python_interpreter": sys.executable}
        book = [{"hosts": "localhost", "gather_facts": False, "vars": variables, "tasks": tasks}]
        (tmp_path / "play.yml").write_text(yaml.safe_dump(book))
        program = Path(sys.executable).with_name("ansible-playbook")
        settings = {"ANSIBLE_LIBRARY": str(modules), "ANSIBLE_REMOTE_TEMP": str(tmp_path)}
        ended = run(program, tmp_path / "play.yml", tool=tool, **settings)
        assert ended.code == 0, ended
        return json.loads((tmp_path / "results").read_text())

    first, second, matching, differing, taken_over, named = play(app, app, same, same | {"cpu": 2}, typed, old_name)
    uuid = first["meta"]["uuid"]
    carry_out(admin, uuid, "migrate", {"node": next(node for node in NODES if node != first["meta"]["node"])})
    admin.call("PATCH", f"/instances/{uuid}", {"tags": {"tier": "a"}}).raise_for_status()
    carry_out(admin, typed_uuid, "resize", {"cpus": 2})
    renamed_uuid = named["meta"]["uuid"]
    admin.call("PATCH", f"/instances/{renamed_uuid}", {"name": "new-name"}).raise_for_status()
    moved, absent, resized, corrected, renamed = play(
        app, app | {"state": "absent"}, typed, typed | {"cpu": 2}, old_name | {"uuid": renamed_uuid}
    )

    unchanged = [
        (result["changed"], result["meta"]["uuid"]) for result in (second, moved, matching, taken_over, resized)
    ]
    assert unchanged == [(False, uuid), (False, uuid), (False, native_uuid), (False, typed_uuid), (False, typed_uuid)]
    for result, reason in (
        (differing, "was not created through"),
        (corrected, "was resized"),
        (renamed, "was renamed"),
    ):
        assert result["failed"]
        assert reason in json.dumps(result)
    for kept in (native_uuid, typed_uuid, renamed_uuid):
        assert admin.get(f"/instances/{kept}").json()["state"] in {"creating", "running"}
    assert (first["changed"], absent["changed"]) == (True, True)
    assert admin.get(f"/instances/{uuid}").json()["state"] == "deleted"
