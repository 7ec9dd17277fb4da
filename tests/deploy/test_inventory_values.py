"""Inventory values: valid ones are normalized, invalid ones stop the rollout before it begins."""

import json
import re
import subprocess
from collections import Counter, defaultdict
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import yaml

from fleet.config.keys import KEYS
from fleet.config.settings import load_settings
from fleet.model.config.config_value import Scope
from fleet.model.fencing.fence_devices import parse_devices
from tests.deploy.rendering import RENDER, add_control_host, inventory, render
from tests.deploy.roots import PLAYBOOKS, ansible_environment, playbook, tool
from tests.support.scale.sizes import sized

pytestmark = pytest.mark.system

NUMBERS = ("sf_node_ram_reservation_gb", "sf_node_cpu_reservation_threads", "sf_node_disk_reservation_gb")

GOOD: list[tuple[str, Any, str]] = [
    *(("sf_node_ram_reservation_gb", value, "NODE_RAM_RESERVATION_GB=4.0") for value in (4, "4", 4.0, "4.0", "4.000")),
    *(("sf_node_cpu_reservation_threads", value, "NODE_CPU_RESERVATION_THREADS=4") for value in (4, "4", 4.0, "4.0")),
    *(("sf_node_disk_reservation_gb", value, "NODE_DISK_RESERVATION_GB=0.0") for value in (0, "0", 0.0)),
    ("sf_node_ram_reservation_gb", "2.5", "NODE_RAM_RESERVATION_GB=2.5"),
    *(
        ("sf_node_sleepy_pool", value, "NODE_SLEEPY_POOL=false")
        for value in (False, "no", "False", "false", 0, "0", "off")
    ),
    *(("sf_node_sleepy_pool", value, "NODE_SLEEPY_POOL=true") for value in (True, "yes", "True", "true", 1, "1", "on")),
    *(("sf_node_max_instances", value, f"NODE_MAX_INSTANCES='{value}'") for value in (40, "40", "unlimited")),
    ("sf_node_labels", {"rack": "a", "disk": "ssd"}, "NODE_LABELS='disk=ssd,rack=a'"),
    ("sf_node_storage", "nfs-1", "NODE_STORAGE='nfs-1'"),
    ("sf_node_gpu_kind", "A100", "NODE_GPU_KIND='A100'"),
    ("sf_gpu_inventory_file", "/etc/sf/cards.yml", "GPU_INVENTORY_FILE='/etc/sf/cards.yml'"),
    ("sf_gpu_inventory", {"gpus": [{"uuid": "GPU-1"}]}, "GPU_INVENTORY_FILE='/etc/sf/gpus.json'"),
    ("sf_gpu_inventory", {}, ""),
    ("sf_node_custom_resources", {"licence": 4, "gbit": 25}, "NODE_CUSTOM_RESOURCES='gbit=25,licence=4'"),
    ("sf_node_labels", "rack=a,disk=ssd", "NODE_LABELS='rack=a,disk=ssd'"),
]
GOOD = sized(GOOD[::-4], soak=GOOD)  # each value costs a host
NO_MAPPINGS: tuple[Any, ...] = ("lots", [], None, 4)
NO_PATHS: tuple[Any, ...] = ("cards.yml", "/etc/sf/cards.yml\nNODE_NAME=other", ["/a"])
NO_NUMBERS: tuple[Any, ...] = ("", "lots", -1, "-1", 1e9, "1e9", True, None, [], "4 GB", " 4", "4\n")
BAD: list[tuple[str, Any]] = [
    *((name, value) for name in sized(NUMBERS[:1], soak=NUMBERS) for value in NO_NUMBERS),
    ("sf_node_cpu_reservation_threads", 2.5),
    ("sf_node_ram_reservation_gb", 2.1234),
    ("sf_node_ram_reservation_gb", float("nan")),
    ("sf_node_ram_reservation_gb", float("inf")),
    *(("sf_node_sleepy_pool", value) for value in ("", "maybe", 2, None, "ja")),
    ("sf_manage_services", "perhaps"),
    ("sf_node_backend", "libvrit"),
    ("sf_cluster_config", ["SURVIVE"]),
    ("sf_node_region", "north\nNODE_NAME=other"),
    ("sf_node_region", "nor'th"),
    *(("sf_gpu_inventory_file", value) for value in NO_PATHS),
    *(("sf_gpu_inventory", value) for value in NO_MAPPINGS),
    ("sf_gpu_inventory", {"gpus": [{"uuid": "GPU-1", "memory_mb": "lots"}]}),
    *(("sf_instances_path", value) for value in ("instances", '/srv/a"b')),
    *(("sf_node_storage_pools", {"bulk": path}) for path in ("bulk", "/home/bulk", "/var/lib/sf/instances/bulk")),
    ("sf_node_dedicated_cpus", "31-8"),
    ("sf_node_huge_pages", {"4M": 1}),
    ("sf_node_devices", {"nvme": {"addresses": ["0000:3b:00.0", "3b:00.0"]}}),
    ("sf_database_url", ""),
    ("sf_redis_url", None),
    *(("sf_auth_secret", value) for value in ("", "too short to sign with")),
    ("sf_node_labels", {"rack": "a\nNODE_NAME=other"}),
    ("sf_fleet_wheel", "/nowhere/sf_fleet-1.whl"),
    ("sf_extra_packages", ["by-rack"]),
]


def on_fewest_hosts(settings: list[tuple[str, Any]]) -> list[dict[str, Any]]:
    """The first host gets the first value of each variable, the second host the second value, and so on."""
    hosts: dict[int, dict[str, Any]] = defaultdict(dict)
    placed: Counter[str] = Counter()
    for name, value in settings:
        hosts[placed[name]][name] = value
        placed[name] += 1
    return list(hosts.values())


@pytest.fixture
def some_wheel(tmp_path: Path) -> Path:
    path = tmp_path / "sf_fleet-1.0-py3-none-any.whl"
    path.touch()
    return path


def test_valid_values_are_normalized(tmp_path: Path, some_wheel: Path) -> None:
    """4, "4" and 4.0 are one value, and "False" is false."""
    rendered = render(tmp_path, some_wheel, [{name: value} for name, value, _ in GOOD])
    lines = [path.read_text().splitlines() for path in rendered]

    assert [line for _, _, line in GOOD] == [
        next((found for found in lines[number] if found.split("=")[0] == line.split("=")[0]), "")
        for number, (_, _, line) in enumerate(GOOD)
    ]
    assert [load_settings(path, {}).warnings for path in rendered] == [()] * len(GOOD)


def test_host_of_both_groups_gets_both_users_of_ceph(tmp_path: Path, some_wheel: Path) -> None:
    key = "AQB" + "a" * 35 + "=="
    values = {
        "sf_node_storage_pools": {"ceph": "rbd:vms:2T@ceph-1"},
        "sf_ceph_conf": "[global]\nfsid = 0b1d3c1e-7a52-4f0e-9c11-5d1f6a2b3c4d\nmon_host = 127.0.0.1",
        "sf_ceph_key": [{"entity": "client.fleet", "key": key}],
        "sf_ceph_blocklist_key": key,
        "sf_ceph_fleet_id": "abcd1234",
    }

    (rendered,) = render(tmp_path, some_wheel, [values], groups=["control", "hypervisors"])

    settings = load_settings(rendered, {})
    assert settings.ceph_fleet_id == "abcd1234"
    assert settings.ceph_key_file == "/etc/sf/ceph/node.key"
    assert settings.ceph_blocklist_key_file == "/etc/sf/ceph-blocklist.key"
    assert key not in rendered.read_text()


def test_label_that_yaml_may_have_changed_is_kept_with_a_warning(tmp_path: Path, some_wheel: Path) -> None:
    (tmp_path / "render.yml").write_text(RENDER)
    hosts = inventory(tmp_path, [{"sf_node_labels": {"gpu": True}}], ansible_connection="local")
    add_control_host(hosts)
    values = {"sf_fleet_wheel": str(some_wheel), "folder": str(tmp_path), "machine_memory_mb": 16384}

    done = playbook(tmp_path / "render.yml", hosts, "-e", json.dumps(values))

    assert "put it in quotes" in " ".join(done.output.split())
    assert "NODE_LABELS='gpu=True'" in (tmp_path / "host-0").read_text()


@pytest.mark.parametrize(
    ("memory_mb", "groups", "expected"),
    [
        (16384, ["hypervisors"], (Decimal("2.0"), 2, Decimal(20))),
        pytest.param(20480, ["hypervisors"], (Decimal("2.0"), 2, Decimal(20)), marks=pytest.mark.soak),
        pytest.param(65536, ["hypervisors"], (Decimal("6.4"), 2, Decimal(20)), marks=pytest.mark.soak),
        (65536, ["hypervisors", "network_nodes"], (Decimal("10.4"), 4, Decimal(20))),
        pytest.param(16384, ["database_nodes"], (Decimal("6.0"), 4, Decimal(20)), marks=pytest.mark.soak),
        pytest.param(
            16384, ["network_nodes", "database_nodes"], (Decimal("6.0"), 4, Decimal(20)), marks=pytest.mark.soak
        ),
        pytest.param(31744, ["control"], (Decimal("3.1"), 2, Decimal(20)), marks=pytest.mark.soak),
    ],
)
def test_default_reservations(
    tmp_path: Path, some_wheel: Path, memory_mb: int, groups: list[str], expected: tuple[Decimal, int, Decimal]
) -> None:
    """RAM max(2, 10 %) plus 4 with a cluster role; threads 2, or 4 with a role; disk 20."""
    (rendered,) = render(
        tmp_path, some_wheel, [{"sf_auth_secret": "0123456789abcdef" * 2}], memory_mb=memory_mb, groups=groups
    )
    settings = load_settings(rendered, {})
    found = (
        settings.node_ram_reservation_gb,
        settings.node_cpu_reservation_threads,
        settings.node_disk_reservation_gb,
    )

    assert found == expected


def test_bad_value_stops_rollout_before_any_host_is_touched(tmp_path: Path, some_wheel: Path) -> None:
    """One run reports every error with host, variable and value, and contacts no host."""
    touched = tmp_path / "touched"
    bad_hosts = sized(on_fewest_hosts(BAD), soak=[{name: value} for name, value in BAD])
    cases = [{"sf_fleet_wheel": str(some_wheel)} | values for values in bad_hosts]
    # The last host has nothing wrong and must stay untouched as well.
    hosts = inventory(
        tmp_path,
        [*cases, {"sf_fleet_wheel": str(some_wheel)}],
        ansible_connection="enter",
        ansible_enter=f"touch {touched} --",
    )
    done = playbook(PLAYBOOKS / "site.yml", hosts)
    printed = " ".join(done.output.split())
    unreported = [
        (name, value)
        for number, values in enumerate(bad_hosts)
        for name, value in values.items()
        if f"host-{number}: {name} " not in printed
    ]

    assert done.returncode != 0
    assert unreported == []
    assert (
        f'host-0: {NUMBERS[0]} (NODE_RAM_RESERVATION_GB) is ""; accepted is a plain number with at most 3 d' in printed
    )
    assert not touched.exists()


@pytest.mark.parametrize(("has_own_database", "manual"), [(False, ""), (True, "d")])
def test_servers_are_fenced_unless_nothing_says_what_they_run(tmp_path: Path, has_own_database, manual) -> None:
    def fence(address):
        return {"sf_fence": {"agent": "fence_ipmilan", "options": {"ip": address, "password": "{{ vaulted }}"}}}

    groups = {"control": "c", "mariadb": "m", "redis": "r", "database_nodes": "d"}
    if has_own_database:
        del groups["mariadb"]
    hypervisors = {name: fence(name) for name in "cmrdh"} | {"plain": {}}
    hypervisors["c"]["sf_fence"]["manual"] = False
    hypervisors["h"]["sf_node_name"] = "renamed"
    children = {group: {"hosts": {name: {}}} for group, name in groups.items()}
    values = {"vaulted": "s3cret", "ansible_connection": "local"}
    hypervisors["r"]["sf_address"] = "redis.invalid"
    hosts = tmp_path / "hosts.yml"
    hosts.write_text(
        yaml.safe_dump({"all": {"vars": values, "children": children | {"hypervisors": {"hosts": hypervisors}}}})
    )
    document = "{{ hostvars | sf_fence_document(groups, hostvars | sf_addresses) | to_json }}"
    write = {"content": document, "dest": str(tmp_path / "out")}
    play = {"hosts": "c", "gather_facts": False, "roles": ["sf_defaults"], "tasks": [{"ansible.builtin.copy": write}]}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))

    done = playbook(tmp_path / "play.yml", hosts)

    assert done.returncode == 0, done.output[-4000:]
    devices = parse_devices(json.loads((tmp_path / "out").read_text()), "")
    assert {name for name, device in devices.items() if device.manual} == set(manual)
    assert devices["r"].runs == {"redis": "redis.invalid"}
    assert devices["renamed"].options == {"ip": "h", "password": "s3cret"}


def test_bad_fence_entry_stops_rollout_and_shows_no_password(tmp_path: Path, some_wheel: Path) -> None:
    entry = {"agent": "fence_ipmilan", "options": {"ip": "bmc", "password": "s3cret"}}
    cases = [{"sf_fence": entry}, {"sf_fence": entry}, {"sf_fence": "s3cret"}]
    touched = tmp_path / "touched"
    hosts = inventory(tmp_path, cases, ansible_connection="enter", ansible_enter=f"touch {touched} --")

    done = playbook(PLAYBOOKS / "site.yml", hosts, "-e", f"sf_fleet_wheel={some_wheel}")

    printed = " ".join(done.output.split())
    assert "sf_fence of host-1: has the same address and plug as host-0" in printed
    assert "sf_fence of host-2: must have `agent`" in printed
    assert ("s3cret" in printed, touched.exists()) == (False, False)


def test_level_ceph_needs_an_rbd_pool(tmp_path: Path, some_wheel: Path) -> None:
    fence = {"sf_fence": {"agent": "ceph"}}
    cases = [fence, fence | {"sf_node_storage_pools": "vms=rbd:vms@ceph"}]
    hosts = inventory(tmp_path, cases, ansible_connection="enter", ansible_enter="false --")

    done = playbook(PLAYBOOKS / "site.yml", hosts, "-e", f"sf_fleet_wheel={some_wheel}")

    printed = " ".join(done.output.split())
    assert "sf_fence of host-0: the level `ceph` needs an RBD pool" in printed
    assert "sf_fence of host-1" not in printed


@pytest.fixture(scope="module")
def refusal(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The output of a roll-out with bad values from a vault, from the inventory and from the command line."""
    folder = tmp_path_factory.mktemp("refusal")
    touched = folder / "touched"
    wheel = folder / "sf_fleet-1.0-py3-none-any.whl"
    wheel.touch()
    wrong = {"sf_database_url": "mysql://fleet:hunter'2@db/fleet", "sf_auth_secret": "{{ vault_secret }}"}
    groups = ["control", "hypervisors"]
    hosts = inventory(folder, [{}, {}, wrong], groups, ansible_connection="enter", ansible_enter=f"touch {touched} --")
    (folder / "password").write_text("hush")
    option = f"--vault-password-file={folder}/password"
    command = [tool("ansible-vault"), "encrypt_string", option]
    (folder / "host_vars").mkdir()
    for host, secret in {"host-0": "x" * 32, "host-1": "hunter2"}.items():
        encrypted = subprocess.check_output([*command, "--name=sf_auth_secret", secret], stdin=subprocess.DEVNULL)
        (folder / f"host_vars/{host}.yml").write_bytes(encrypted)

    values = ("-e", f"sf_fleet_wheel={wheel}", "-e", "sf_node_disk_reservation_gb=lots")
    done = playbook(PLAYBOOKS / "site.yml", hosts, option, *values)

    assert done.returncode != 0
    assert not touched.exists()
    return done.output


def test_bad_command_line_value_is_refused(refusal: str) -> None:
    assert "host-0: sf_node_disk_reservation_gb (NODE_DISK_RESERVATION_GB)" in refusal


def test_wrong_or_missing_secret_is_named_and_not_shown(refusal: str) -> None:
    assert "host-2: sf_database_url (DATABASE_URL) is a value that is not shown" in refusal
    assert "host-2: sf_auth_secret (AUTH_SECRET) refers to a variable that is not defined" in refusal
    assert "hunter" not in refusal


def test_vault_values_are_checked_after_decryption(refusal: str) -> None:
    assert "host-0: sf_auth_secret" not in refusal
    assert "host-1: sf_auth_secret (AUTH_SECRET) is a value that is not shown" in refusal
    assert "hunter" not in refusal


def test_faults_of_the_whole_run_are_reported(tmp_path: Path) -> None:
    hosts = inventory(tmp_path, [{"sf_node_name": "twin"}] * 2, ansible_connection="enter", ansible_enter="false")
    done = playbook(PLAYBOOKS / "drain.yml", hosts, "-e", "sf_drain=absent", "-e", "sf_nodes_serial=some")
    summary = " ".join(done.output.partition("fatal: [host-0]")[2].split())
    expected = (
        'sf_nodes_serial is "some"; accepted is a number of hosts or a percentage',
        'sf_drain is "absent"; name the hypervisors to reboot',
        'host-1: sf_node_name is "twin", which is also the name of host-0',
        "host-0: this playbook needs a host in the group control",
    )

    assert [text for text in expected if text not in summary] == [], done.output


def test_misspelled_and_missing_names_are_reported_together(tmp_path: Path, some_wheel: Path) -> None:
    values = {
        "ansible_connection": "enter",
        "ansible_enter": f"touch {tmp_path}/touched --",
        "sf_node_regoin": "north",
        "sf_cpu_overcommit_ratio": 2,
        "sf_mine": 1,
        "sf_own_variables": ["sf_mine"],
        "sf_canary": "absent",
        "sf_nodes_serial": 1,
        "sf_cluster_config": {"SURVIVES": "node", "RAM_OVERCOMMIT_RATIO": "lots", "PLACEMENT_STRATEGY": "spred"},
    }
    values["sf_cluster_config"] |= {"STRICT_NAMES": True, "unique_names": False}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"control": {"hosts": {"c1": values}}}))
    done = playbook(PLAYBOOKS / "rollout.yml", tmp_path / "hosts.yml", "-e", f"sf_fleet_wheel={some_wheel}")
    expected = (
        "c1: sf_node_regoin is not a variable of fleet; did you mean sf_node_region?",
        "set CPU_OVERCOMMIT_RATIO in sf_cluster_config",
        "sf_database_url (DATABASE_URL) is not set; set it, or add hosts to the group mariadb",
        "SURVIVES: not a cluster-wide key; did you mean SURVIVE?",
        "RAM_OVERCOMMIT_RATIO: 'lots'",
        "PLACEMENT_STRATEGY: 'spred'",
        "c1: STRICT_NAMES in sf_cluster_config no longer exists",
        "c1: unique_names in sf_cluster_config no longer exists",
        'sf_canary is "absent"',
        "c1: sf_nodes_serial applies to the whole run",
    )

    assert [text for text in expected if text not in done.output] == [], done.output
    assert "sf_mine" not in done.output
    assert not (tmp_path / "touched").exists()


@pytest.mark.parametrize("serial", [1, 2, "100%"])
def test_unreachable_host_ends_the_run(tmp_path: Path, serial: int | str) -> None:
    """The playbooks' plays share their failure settings and first task, so one small play stands for all."""
    plays = [play for path in PLAYBOOKS.glob("*.yml") for play in yaml.safe_load(path.read_text())]
    [limit] = {play.get("max_fail_percentage") for play in plays if play.get("any_errors_fatal") or "serial" in play}
    first, *others = [play["tasks"][0] for play in plays if "serial" in play]
    assert all(task == first for task in others)

    change = {"ansible.builtin.raw": f"touch {tmp_path}/{{{{ inventory_hostname }}}}.changed"}
    settings = {"gather_facts": False, "any_errors_fatal": True, "max_fail_percentage": limit}
    rolling = settings | {"hosts": "all", "serial": serial, "tasks": [first, {"ansible.builtin.raw": "true"}, change]}
    later = settings | {"hosts": "localhost", "tasks": [change]}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([rolling, later]))
    lost = {"ansible_host": "127.0.0.1", "ansible_ssh_common_args": "-o ProxyCommand=false"}
    done = playbook(tmp_path / "play.yml", inventory(tmp_path, [lost, *[{"ansible_connection": "local"}] * 3]))

    assert done.returncode != 0
    assert done.counts("host-0")["unreachable"] == 1
    assert list(tmp_path.glob("*.changed")) == []
    assert serial == "100%" or "the run did not finish host-0" in done.output


@pytest.mark.parametrize(
    "arguments", [(), ("-e", "sf_nodes_serial=3", "-e", "sf_drain=host-0,host-1,host-2")], ids=["all", "-e"]
)
def test_batch_size_and_drained_hosts_reach_the_plays(tmp_path: Path, arguments: tuple[str, ...]) -> None:
    plays = [play for path in PLAYBOOKS.glob("*.yml") for play in yaml.safe_load(path.read_text())]
    keywords = [{"serial": play["serial"]} for play in plays if "sf_nodes_serial" in str(play.get("serial"))]
    keywords += [{"hosts": play["hosts"]} for play in plays if "sf_drain" in play.get("hosts", "")]
    show = {"ansible.builtin.debug": {"msg": "batch of {{ ansible_play_batch | length }}"}, "run_once": True}
    small = [{"hosts": "all", "gather_facts": False, "tasks": [show]} | given for given in ({}, *keywords)]
    (tmp_path / "play.yml").write_text(yaml.safe_dump(small))
    (tmp_path / "group_vars").mkdir()
    (tmp_path / "group_vars/all.yml").write_text("{sf_nodes_serial: 2, sf_drain: 'host-0,host-1'}")
    done = playbook(tmp_path / "play.yml", inventory(tmp_path, [{}] * 6, ansible_connection="local"), *arguments)

    assert "".join(re.findall(r"batch of (\d)", done.output)) == ("6" + "3" * 7 if arguments else "6" + "2" * 10)


def test_playbook_knows_same_keys_as_daemons() -> None:
    """A key that only one of them knows could not be rolled out, or would be ignored once it is."""
    known = yaml.safe_load((PLAYBOOKS / "roles/sf/vars/main.yml").read_text())["sf_keys"]
    expected = {key.name for key in KEYS.values() if key.scope is not Scope.CLUSTER}

    assert sorted(entry["key"] for entry in known) == sorted(expected)
    assert {entry["key"] for entry in known if entry.get("secret")} == {key.name for key in KEYS.values() if key.secret}


def test_example_inventory_is_complete() -> None:
    """The example passes validation and has hosts in every group of the playbook."""
    done = subprocess.run(
        [tool("ansible-inventory"), "-i", str(PLAYBOOKS / "inventory/example"), "--list"],
        capture_output=True,
        text=True,
        env=ansible_environment(),
        timeout=60,
        check=True,
    )
    known = json.loads(done.stdout)

    assert {"control", "mariadb", "redis", "hypervisors", "network_nodes", "database_nodes"} <= known.keys()
    assert known["_meta"]["hostvars"]["node-3"]["sf_node_ram_reservation_gb"] == 16


def test_playbooks_and_their_roles_parse() -> None:
    first, *others = sorted(PLAYBOOKS.glob("*.yml"))

    done = playbook(first, PLAYBOOKS / "inventory/example", *map(str, others), "--syntax-check")

    assert done.returncode == 0, done.output


@pytest.mark.timeout(1200)
@pytest.mark.soak
def test_ansible_lint_passes() -> None:
    done = subprocess.run(
        [tool("ansible-lint"), "--offline", "--strict", "--nocolor", "."],
        cwd=PLAYBOOKS,
        env=ansible_environment(),
        capture_output=True,
        text=True,
        timeout=1100,
        check=False,
    )

    assert done.returncode == 0, done.stdout + done.stderr
