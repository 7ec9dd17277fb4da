"""The inventory plugin, run by Ansible against an API with TLS. The test writes what nodes would report of guests."""

import json
from contextlib import closing

import pytest
import yaml

from fleet.client import Client
from fleet.ledger.db.database import Database
from fleet.services.base.idempotency import new_secret
from tests.ansible.controller import Controller
from tests.support.api.scripted_api import dead_host
from tests.support.api.served import METRICS
from tests.support.api.tls_api import ServedWithTls
from tests.support.ledger.fleet_setup import execute, give_name

pytestmark = pytest.mark.system

TEMPLATE = "{{ 6 * 7 }}"
FORWARDED = {"addresses": ["10.0.2.15"], "ports": {"22": "127.0.0.1:40001"}}
BRIDGED = {"addresses": ["fe80::1", "2001:db8::5", "192.0.2.5"]}


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with ServedWithTls(tmp_path_factory.mktemp("api")) as running:
        yield running


@pytest.fixture(scope="module")
def admin(api):
    with Client(api.url, "system", api.admin_key, api.ca_file) as client:
        client.request("PUT", "/admin/config/SHOW_NODES_TO_TENANTS", {"value": False})
        for node in ("host-a", "host-b"):
            client.nodes.register(node, backend="simulated")
            client.request("PUT", f"/nodes/{node}/metrics", {"metrics": METRICS})
        client.namespaces.create("shop")
        yield client


@pytest.fixture(scope="module")
def uuids(api, admin):
    def create(name, namespace, node, guest=None, **tags):
        size = {"cpus": 1, "memory_mb": 64, "external": True}
        uuid = admin.instances.create(name, namespace=namespace, placement={"node": node}, tags=tags, **size).uuid
        with closing(Database(api.database_url)) as db:
            execute(
                db, "UPDATE instances SET guest = :guest WHERE uuid = :uuid", guest=json.dumps(guest or {}), uuid=uuid
            )
        return uuid

    made = {
        "web": create("web", "system", "host-a", FORWARDED, role="web", canary=""),
        "shop web": create("web", "shop", "host-b", BRIDGED, role="web", note=TEMPLATE),
        "first twin": create("twin", "shop", "host-a"),
        "second twin": create("second", "shop", "host-b"),
        "all": create("all", "shop", "host-a", BRIDGED),
        "localhost": create("localhost", "shop", "host-a", BRIDGED),
    }
    with closing(Database(api.database_url)) as db:
        give_name(db, made["second twin"], "twin")
    return made


@pytest.fixture(scope="module")
def controller(api, uuids, tmp_path_factory):
    variables = {"FLEET_URL": api.url, "FLEET_KEY_FILE": str(api.key_file)}
    controller = Controller(tmp_path_factory.mktemp("home"), **variables)
    controller.run("fleet", "ansible", "install")
    return controller


@pytest.fixture
def source(controller, api):
    def write(**options):
        content = {"plugin": "fleet.cloud.instances", "ca_file": str(api.ca_file), "strict": True, **options}
        (controller.home / "fleet.yml").write_text(yaml.safe_dump(content))
        return "fleet.yml"

    return write


def listed(controller, source, *arguments, **variables):
    """Return the hosts of each group, and the variables of each host."""
    done = controller.run("ansible-inventory", *arguments, "-i", source, "--list", **variables)
    assert done.stderr == ""
    found = json.loads(done.stdout, object_hook=lambda value: value.get("__ansible_unsafe", value))
    hostvars = found.pop("_meta")["hostvars"]
    return {name: set(group.get("hosts", ())) for name, group in found.items()}, hostvars


def test_tag_of_a_tenant_reaches_no_play_of_the_admin_unasked(controller, source, admin):
    def find(**options):
        return {"fleet.cloud.instance_info": {"tags": ["role=web"], "ca_file": admin.ca_file, **options}}

    tasks = {
        "own": find(),
        "all": find(all_namespaces=True),
        "both": find(all_namespaces=True, namespace="shop") | {"ignore_errors": True},
        "group": {"debug": {"msg": "{{ groups.tag_role_web }}"}},
    }

    played = controller.play(tasks, inventory=source())

    assert played["group"]["msg"] == ["web"]
    assert [instance["namespace"] for instance in played["own"]["instances"]] == ["system"]
    assert {instance["namespace"] for instance in played["all"]["instances"]} == {"system", "shop"}
    assert "exclude each other" in played["both"]["msg"]


def test_admin_gets_groups_and_addresses(controller, source, uuids):
    groups, hostvars = listed(controller, source(all_namespaces=True), "-i", "all.shop,")

    twins = {f"twin.shop_{uuids[name][:8]}" for name in ("first twin", "second twin")}
    shop = {"web.shop", "localhost.shop", f"all.shop_{uuids['all'][:8]}", *twins}
    assert (groups["namespace_system"], groups["namespace_shop"]) == ({"web"}, shop)
    assert groups["tag_role"] == groups["tag_role_web"] == {"web", "web.shop"}
    assert groups["tag_canary"] == {"web"}
    assert groups["node_host_b"] == {"web.shop", f"twin.shop_{uuids['second twin'][:8]}"}
    assert groups["state_running"] == {"web", *shop}
    assert "all.shop" not in hostvars  # the host of the other source has no variables
    assert (hostvars["web"]["ansible_host"], hostvars["web"]["ansible_port"]) == ("127.0.0.1", 40001)
    assert "ansible_ssh_common_args" not in hostvars["web"]
    assert hostvars["web.shop"]["ansible_host"] == "192.0.2.5"
    assert not any("ansible_host" in hostvars[twin] for twin in twins)


def test_tenant_with_a_read_only_key_in_a_vault(controller, source, admin, uuids):
    secret = admin.keys.create("shop", "inventory", read_only=True).key
    (controller.home / "password").write_text("open")
    vault = ("--vault-password-file", "password")
    path = source(api_namespace="shop")
    with (controller.home / path).open("a") as file:
        file.write(controller.run("ansible-vault", "encrypt_string", *vault, "--name", "api_key", secret).stdout)

    groups, hostvars = listed(controller, path, *vault)

    reserved = {f"{name}_{uuids[name][:8]}" for name in ("all", "localhost")}
    assert groups["node_host_a"] == {f"twin_{uuids['first twin'][:8]}", *reserved}
    assert hostvars["web"]["fleet_uuid"] == uuids["shop web"]
    assert secret not in json.dumps(hostvars)


def test_filters_constructed_values_and_jump(controller, source, uuids):
    path = source(
        api_key="{{ lookup('file', lookup('env', 'FLEET_KEY_FILE')) }}",
        namespaces=["shop", "system"],
        tags=["role=web"],
        states=["running"],
        filters=["fleet_node == 'host-a'"],
        hostname="fleet_name ~ '-' ~ fleet_cpus",
        compose={"ansible_user": "'root'"},
        groups={"small": "fleet_memory_mb < 128"},
        keyed_groups=[{"key": "fleet_tags.role", "prefix": "role"}],
        jump="always",
        jump_host="'ops@' ~ fleet_node",
    )

    groups, hostvars = listed(controller, path)

    assert set(hostvars) == groups["small"] == groups["role_web"] == {"web-1"}
    ssh = controller.run("ansible", "all", "-i", path, "-m", "raw", "-a", "id", ANSIBLE_SSH_EXECUTABLE="echo").stdout
    assert f"-o ProxyJump=ops@host-a -o HostKeyAlias={uuids['web']}" in ssh
    assert f"/fleet-{uuids['web'][:8]}-%p-%r" in ssh
    assert "Port=40001" in ssh
    assert 'User="root"' in ssh


def test_forwarded_port_of_a_distant_node_needs_a_jump(controller):
    script = (
        "from ansible_collections.fleet.cloud.plugins.plugin_utils.inventory_hosts import needs_jump\n"
        "assert needs_jump('127.0.0.1', 'https://control-1:13000')\n"
        "assert not needs_jump('127.0.0.1', 'http://localhost:13000')\n"
        "assert not needs_jump('192.0.2.5', 'https://control-1:13000')\n"
    )

    controller.run("python", "-c", script, PYTHONPATH=str(controller.home / ".ansible/collections"))


def test_text_of_a_tenant_is_no_template_also_from_the_cache(controller, source, admin, uuids):
    cache = {"cache": True, "cache_plugin": "ansible.builtin.jsonfile", "cache_connection": "cache"}
    path = source(namespaces=["shop"], tags=["note"], compose={"copied": "fleet_tags.note"}, **cache)
    tasks = {
        "list": {
            "fleet.cloud.instance_info": {"namespace": "shop", "tags": ["note"], "ca_file": admin.ca_file},
            "register": "found",
        },
        "print": {"debug": {"msg": ["{{ fleet_tags.note }}", "{{ copied }}", "{{ found.instances[0].tags.note }}"]}},
        "change": {
            "fleet.cloud.instance": {
                "uuid": "{{ fleet_uuid }}",
                "tags": {"note": "{{ fleet_tags.note }}", "seen": "yes"},
                "purge_tags": False,
                "ca_file": admin.ca_file,
            }
        },
        "seen": {"debug": {"msg": "{{ 'seen' in fleet_tags }}"}},
    }
    refresh = {"refresh": {"meta": "refresh_inventory"}, "seen now": tasks["seen"]}

    fresh = controller.play(tasks, inventory=path)
    cached = controller.play(tasks | refresh, inventory=path)

    assert fresh["print"]["msg"] == cached["print"]["msg"] == [TEMPLATE] * 3
    assert admin.instances.get(uuids["shop web"]).tags["note"] == TEMPLATE
    assert (cached["seen"]["msg"], cached["seen now"]["msg"]) == (False, True)


def test_failures_and_warnings_show_their_message_and_no_literal_key(controller, api):
    """Each file is one line, which Ansible would quote in a warning, or take for a host of an INI file."""
    wrong_key = f"admin.{new_secret()}"
    with dead_host() as dead:
        options_by_message = {
            "login failed": {"api_key": wrong_key},
            f"{dead} does not answer": {"api_url": dead},
            "Valid values are: auto, always, never": {"jump": "sometimes"},
            "exclude each other": {"namespaces": ["shop"], "all_namespaces": True},
            "filters failed": {"filters": ["misspelled > 1"], "strict": True},
            "Could not set broken": {"compose": {"broken": "misspelled"}, "strict": True},
            "templating delimiters": {"filters": ["{{ fleet_cpus > 0 }}"]},
            "reserved name": {"compose": {"tags": "fleet_tags"}},
            "the key file": {"api_key": "", "api_key_file": api.admin_key},
            "Invalid value provided": {"api_key": [api.admin_key]},
        }
        sources = []
        for number, options in enumerate(options_by_message.values()):
            content = {"api_key": api.admin_key, "plugin": "fleet.cloud.instances", "ca_file": str(api.ca_file)}
            file = controller.home / f"{number}.fleet.yml"
            file.write_text(json.dumps(content | options, separators=(",", ":")))
            sources.append(f"--inventory={file}")
        command = ("ansible-inventory", *sources, "--list", "-vvvv")
        done = controller.run(*command, ANSIBLE_INVENTORY_UNPARSED_FAILED="false")

    assert api.admin_key not in done.stdout + done.stderr
    assert wrong_key not in done.stdout + done.stderr
    assert [message for message in options_by_message if message not in done.stderr] == [], done.stderr


@pytest.mark.parametrize("setting", ["ANSIBLE_INVENTORY_UNPARSED_FAILED", "ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED"])
def test_failure_stops_ansible_on_request(controller, source, setting):
    settings = {"ANSIBLE_INVENTORY_UNPARSED_FAILED": "false", setting: "true"}

    done = controller.run("ansible-inventory", "-i", source(api_key="admin.wrong"), "--list", code=1, **settings)

    assert "login failed" in done.stderr
