"""The CLI against a running service: output, exit codes and no stack traces."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from uuid import uuid4

import pytest

from tests.servers import free_port
from tests.support.api import cli_setup
from tests.support.api.cli_setup import created
from tests.support.api.served import Ended, Names, Served

room = cli_setup.room


def test_create_list_show_events_and_delete(fleet: Callable[..., Ended], new_name: Names) -> None:
    name = new_name("vm")
    made = created(fleet, "--tag", "role=db", "--tag", "plain", name=name)

    shown = fleet("instance", "show", made["uuid"], "--json").json
    listed = fleet("instance", "list", "--name", name)
    events = fleet("instance", "events", made["uuid"], "--json").json["items"]
    deleted = fleet("instance", "delete", made["uuid"], "--json").json

    assert (shown["name"], shown["node"], shown["tags"]) == (name, made["node"], {"role": "db", "plain": ""})
    assert listed.out.splitlines()[0].split()[:3] == ["uuid", "name", "namespace"]
    assert made["uuid"] in listed.out
    assert [event["id"] for event in events] == sorted(event["id"] for event in events)
    assert [event["message"] for event in (events[0], events[-1])] == ["started scheduling", "instance placed"]
    assert deleted["state"] == "deleting"
    assert deleted["operation_id"]


def test_simple_lists_are_comma_separated_with_uuid_first(fleet: Callable[..., Ended], new_name: Names) -> None:
    name = new_name("vm")
    made = created(fleet, name=name)

    lines = fleet("--simple", "instance", "list", "--name", name).out.splitlines()
    shown = fleet("instance", "show", made["uuid"], "--simple").out.splitlines()

    assert lines[0].startswith("uuid,name,")
    assert [line.split(",")[0] for line in lines[1:]] == [made["uuid"]]
    assert f"uuid,{made['uuid']}" in shown


def test_drain_is_previewed_started_once_and_ended(
    fleet: Callable[..., Ended], served: Served, new_name: Names
) -> None:
    node = new_name("drained")
    served.node(node)
    created(fleet, "--node", node, name=new_name("vm"))

    preview = fleet("node", "drain", node, "--dry-run")
    task = fleet("node", "drain", node, "--to", "cli", "--parallel", "3", "--json").json
    second = fleet("node", "drain", node)
    undrained = fleet("node", "undrain", node, "--json").json
    ended = fleet("task", "show", task["id"], "--wait", "--json")

    assert (preview.code, "no-go: 1 of 1" in preview.out) == (1, True)
    assert (task["destinations"], task["parallel"], task["moves"][0]["from"]) == (["cli"], 3, node)
    assert (second.code, "already running" in second.err) == (1, True)
    assert (undrained["scheduling"], ended.code, ended.json["state"]) == ("enabled", 1, "cancelled")


def test_sizes_may_have_units(fleet: Callable[..., Ended]) -> None:
    made = fleet("instance", "create", "sized", "--cpus", "1", "--memory", "1 GB", "--disk", "1500MiB", "--json").json

    shown = fleet("instance", "show", made["uuid"], "--json").json

    assert (shown["memory_mb"], shown["disk_gb"]) == (1024, 2)


def test_dry_run_and_explain_show_node_and_change_nothing(fleet: Callable[..., Ended], new_name: Names) -> None:
    name = new_name("vm")
    asked = ("--cpus", "1", "--memory", "64")

    dry = fleet("instance", "create", name, *asked, "--dry-run")
    explained = fleet("explain", name, *asked)
    refused = fleet("explain", "--cpus", "900000", "--memory", "64")

    assert dry.code == explained.code == refused.code == 0
    assert "; strategy load-aware: " in dry.out
    assert "; strategy load-aware: " in explained.out
    assert "nodes fit" in refused.out
    assert "Not on:" in refused.out
    assert fleet("instance", "create", name, *asked, "--dry-run", "--exit-code").code == 0
    assert fleet("instance", "create", name, *asked, "--region", "none", "--dry-run", "--exit-code").code == 1
    assert fleet("instance", "create", name, *asked, "--exit-code").code == 2
    assert fleet("instance", "list", "--name", name, "--json").json["items"] == []


def test_refusal_exits_1_with_sentence_or_json_document(fleet: Callable[..., Ended]) -> None:
    asked = ("instance", "create", "huge", "--cpus", "900000", "--memory", "64")

    printed = fleet(*asked)
    document = fleet(*asked, "--json")

    assert printed.code == document.code == 1
    assert printed.out == ""
    assert "nodes fit" in printed.err
    assert "out_of_capacity" in printed.err
    assert "fleet decision show " in printed.err
    assert document.json["code"] == "out_of_capacity"
    assert "nodes fit" in fleet("decision", "show", document.json["decision_id"]).out


def test_decisions_and_operations_are_listed_and_shown(fleet: Callable[..., Ended]) -> None:
    made = created(fleet)

    lines = fleet("decision", "list", "--instance", made["uuid"], "--json").json["items"]
    sentences = fleet("decision", "show", made["decision_id"]).out
    operation = fleet("operation", "show", made["operation_id"], "--json").json
    listed = fleet("operation", "list", "--instance", made["uuid"], "--json").json["items"]
    early = fleet("operation", "retry", made["operation_id"])
    cancelled = fleet("operation", "cancel", made["operation_id"], "--json")

    assert [line["id"] for line in lines] == [made["decision_id"]]
    assert "strategy load-aware" in sentences
    assert (operation["kind"], operation["state"]) == ("create", "pending")
    assert [item["uuid"] for item in listed] == [made["operation_id"]]
    assert (early.code, cancelled.code) == (1, 0)
    assert cancelled.json["state"] == "cancelled"


def test_nodes_are_registered_changed_cordoned_and_removed(fleet: Callable[..., Ended], new_name: Names) -> None:
    name = new_name("node")
    registered = fleet("node", "register", name, "--label", "rack=a", "--backend", "simulated", "--json").json
    updated = fleet("node", "update", name, "--max-instances", "3", "--json").json
    labelled = fleet("node", "update", name, "--label", "disk=ssd", "--label", "rack=b", "--json").json
    unlabelled = fleet("node", "update", name, "--unset-label", "rack", "--json").json
    both = fleet("node", "update", name, "--unset-label", "disk", "--label", "disk=nvme")
    absent = fleet("node", "update", name, "--unset-label", "nope", "--unset-label", "disk", "--label", "zone=z")
    unzoned = fleet("node", "update", name, "--unset-label", "zone", "--label", "disk=ssd")
    printed = fleet("node", "update", name, "--region", "north").out
    cordoned = fleet("node", "cordon", name, "--json").json
    uncordoned = fleet("node", "uncordon", name, "--json").json
    listed = fleet("node", "list").out
    events = fleet("node", "events", name).out
    removed = fleet("node", "remove", name)

    assert (registered["state"], registered["labels"]) == ("created", {"rack": "a"})
    assert (updated["max_instances"], updated["labels"]) == (3, {"rack": "a"})
    assert absent.code == 0
    assert absent.out.endswith("it had no label nope to remove; its labels were: disk\n")
    assert "it had no label" not in unzoned.out
    assert labelled["labels"] == {"disk": "ssd", "rack": "b"}
    assert (unlabelled["labels"], unlabelled["max_instances"]) == ({"disk": "ssd"}, 3)
    assert (both.code, "both name disk" in both.err) == (2, True)
    assert "north" in printed
    assert "capacity" not in printed
    assert (cordoned["scheduling"], uncordoned["scheduling"]) == ("cordoned", "enabled")
    assert name in listed
    assert "node registered" in events
    assert removed.code == 0
    assert fleet("node", "show", name).code == 1


def test_register_without_name_uses_local_configuration(
    fleet: Callable[..., Ended], new_name: Names, tmp_path: Path
) -> None:
    name = new_name("self")
    config = tmp_path / "config"
    config.write_text(f"NODE_NAME={name}\nNODE_LABELS=rack=b\nNODE_BACKEND=simulated\nNODE_MAX_INSTANCES=7\n")

    made = fleet("node", "register", "--config", str(config), "--json").json

    assert (made["name"], made["labels"], made["backend"], made["max_instances"]) == (
        name,
        {"rack": "b"},
        "simulated",
        7,
    )


def test_register_without_name_requires_configuration(fleet: Callable[..., Ended], tmp_path: Path) -> None:
    ended = fleet("node", "register", "--config", str(tmp_path / "none"))

    assert ended.code == 2, ended
    assert "which node?" in ended.err


def test_namespaces_and_keys(fleet: Callable[..., Ended], new_name: Names, monkeypatch: pytest.MonkeyPatch) -> None:
    name = new_name("ns")
    assert fleet("namespace", "create", name).code == 0
    key = fleet("key", "create", name, "k1", "--json").json["key"]
    assert "k1" in fleet("key", "list", name).out
    assert name in fleet("namespace", "list").out

    monkeypatch.setenv("FLEET_KEY", key)
    own = fleet("instance", "list", "--as", name)
    forbidden = fleet("node", "list", "--as", name)
    monkeypatch.delenv("FLEET_KEY")

    assert own.code == 0
    assert (forbidden.code, "forbidden" in forbidden.err) == (1, True)
    assert fleet("key", "delete", name, "k1").code == 0
    assert fleet("namespace", "delete", name).code == 0


def test_token_is_cached_privately_and_renewed_when_refused(fleet: Callable[..., Ended], tmp_path: Path) -> None:
    fleet("node", "list")
    (kept,) = (tmp_path / "cache" / "fleet" / "tokens").iterdir()
    first = kept.read_text()
    fleet("node", "list")
    again = kept.read_text()
    kept.write_text("worn-out")
    answered = fleet("node", "list")

    assert kept.stat().st_mode & 0o777 == 0o600
    assert first == again
    assert answered.code == 0
    assert kept.read_text() not in {"worn-out", ""}


def test_create_from_file(fleet: Callable[..., Ended], tmp_path: Path, new_name: Names) -> None:
    name = new_name("vm")
    file = tmp_path / "vm.yaml"
    file.write_text(f"name: {name}\ntags: {{role: web}}\nresources: {{cpus: 2.0, memory: 2 GB, disk: 1.5 GB}}\n")

    made = fleet("instance", "create", "--file", str(file), "--json")
    overridden = fleet("instance", "create", f"{name}-2", "--file", str(file), "--cpus", "1", "--json")

    assert made.code == 0, made
    shown = fleet("instance", "show", made.json["uuid"], "--json").json
    assert (shown["name"], shown["cpus"], shown["memory_mb"], shown["disk_gb"]) == (name, 2, 2048, 2)
    assert fleet("instance", "show", overridden.json["uuid"], "--json").json["cpus"] == 1


FAULTY: tuple[tuple[str, Sequence[str]], ...] = (
    ("resources: {cpus: 1, memory: 4096}", ["resources.memory", "unit"]),
    ("resources: {memory: 1.5 MB, disk: lots, ram: 1}", ["resources.memory", "resources.disk", "resources.ram"]),
    ("resources: {disk: 1 GB, storage: 2 GB}", ["resources.storage"]),
    ("placment: {node: a}\nplacement: {nod: a}", ["placment", "placement.nod"]),
    ("name: a\nname: b", ["appears twice"]),
    ("- a", ["must be a map"]),
    ("a: [", ["YAML"]),
    ("--- {}\n--- {}", ["one YAML document"]),
    ("!!python/object/apply:os.system [ls]", ["YAML"]),
    ("name: !!timestamp soon", ["cannot be read"]),
    (f"cpus: {'1' * 5000}", ["cannot be read"]),
)


@pytest.mark.parametrize(("text", "named"), FAULTY)
def test_all_errors_in_file_are_reported_together(
    fleet: Callable[..., Ended], tmp_path: Path, text: str, named: Sequence[str]
) -> None:
    file = tmp_path / "faulty.yaml"
    file.write_text(text)

    ended = fleet("instance", "create", "--file", str(file))

    assert ended.code == 2
    assert all(word in ended.err for word in named), ended.err


USAGE: tuple[tuple[str, ...], ...] = (
    ("bogus",),
    ("instance", "bogus"),
    ("instance", "create", "x"),
    ("instance", "create", "x", "--cpus", "many", "--memory", "1"),
    ("instance", "create", "x", "--cpus", "1", "--memory", "lots"),
    ("instance", "create", "x", "--cpus", "1", "--memory", "1", "--tag", "=b"),
    ("instance", "create", "x", "--cpus", "1", "--memory", "1", "--affinity", "no-such-file"),
    ("instance", "create", "--file", "no-such-file"),
    ("instance", "show", "../../nodes"),
    ("decision", "show", "web"),
    ("operation", "retry", "web"),
    ("--url", "nonsense", "node", "list"),
    ("node", "update", "x", "--max-instances", "few"),
    ("capacity", "--shape", "big"),
    ("--key-file", "no-such-file", "node", "list"),
    ("config", "check", "--file", "bad-config"),
    ("namespace", "delete", ""),
    ("claim", "delete", "system", ""),
    ("key", "delete", "system", ""),
    ("node", "remove", ""),
    ("node", "show", "half-\udcff"),
    ("key", "create", "half-\udcff", "k"),
    ("namespace", "events", "system", "--message", "half-\udcff"),
    ("node", "events", "x", "--since", "99999w"),
)


@pytest.mark.parametrize("words", USAGE, ids=lambda words: ascii(" ".join(words)))
def test_usage_error_exits_2_with_message(fleet: Callable[..., Ended], tmp_path: Path, words: tuple[str, ...]) -> None:
    (tmp_path / "bad-config").write_text("API_PORT=many\n")

    ended = fleet(*words)

    assert ended.code == 2, ended
    assert ended.err


def test_evacuation_needs_the_fence_and_a_silent_node(fleet: Callable[..., Ended]) -> None:
    unconfirmed, responding = fleet("node", "evacuate", "cli"), fleet("node", "evacuate", "cli", "--fenced")

    assert (unconfirmed.code, "--fenced" in unconfirmed.err) == (2, True)
    assert (responding.code, "node cli responds" in responding.err) == (1, True)


NO_NODE: tuple[tuple[tuple[str, ...], str], ...] = (
    (("--gpus", "1"), "no_gpu_nodes"),
    (("--affinity", '{"require_with_tag": ["a"]}'), "affinity_unsatisfiable"),
    (("--rules", '[{"resource": "metal_server", "operator": "has", "tags": {"a": "b"}}]'), "affinity_unsatisfied"),
    (("--node", "cli", "--label", "a=b"), "pin_ineligible"),
    (("--label", "a=b"), "labels_unmatched"),
    (("--node", "nowhere"), "node_not_found"),
)


@pytest.mark.parametrize(("flags", "code"), NO_NODE)
def test_unmet_constraint_is_refused_with_specific_code(
    fleet: Callable[..., Ended], flags: tuple[str, ...], code: str
) -> None:
    ended = fleet("instance", "create", "x", "--cpus", "1", "--memory", "1", *flags)

    assert ended.code == 1
    assert code in ended.err


def test_stored_decision_replays_from_saved_inputs(fleet: Callable[..., Ended], tmp_path: Path) -> None:
    made = created(fleet, "--tag", "role=replayed", name="replayed")
    stored = fleet("decision", "show", made["decision_id"], "--json").json

    saved = fleet("decision", "show", made["decision_id"], "--save", str(tmp_path), "--json").json
    files = ("--snapshot", saved["snapshot"], "--request", saved["request"])
    decided = fleet("decide", *files, "--seed", str(saved["seed"])).json

    assert decided["outcome"] == "ranked"
    assert decided["ranked"] == stored["record"]["ranked"]
    assert {stage: dict(reasons) for stage, reasons in decided["counts"].items()} == stored["record"]["counts"]
    assert decided["summary"] == stored["summary"]


def test_unreachable_service_exits_3(fleet: Callable[..., Ended]) -> None:
    url = f"http://127.0.0.1:{free_port()}"

    printed = fleet("node", "list", "--url", url)
    document = fleet("node", "list", "--url", url, "--json")

    assert printed.code == document.code == 3
    assert url in printed.err
    assert document.json["code"] == "unreachable"


def test_admin_key_is_found_in_state_folder(
    fleet: Callable[..., Ended], served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("FLEET_KEY_FILE")
    Path("var").mkdir()
    Path("var/admin.key").write_text(served.admin_key)

    assert fleet("node", "list").code == 0


def test_wrong_key_exits_1_with_message(fleet: Callable[..., Ended], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLEET_KEY", "wrong")

    ended = fleet("node", "list")

    assert ended.code == 1
    assert "unauthenticated" in ended.err
    assert "for the namespace system with the key from FLEET_KEY" in ended.err


def test_flag_without_its_required_flag_is_usage_error(fleet: Callable[..., Ended]) -> None:
    alone = fleet("instance", "delete", str(uuid4()), "--wait-seconds", "5s")
    endless = fleet("instance", "delete", str(uuid4()), "--wait", "--wait-seconds", "30d")

    assert (alone.code, "--wait-seconds requires --wait" in alone.err) == (2, True)
    assert (endless.code, "--wait-seconds: 30d must be between 1s and 1d" in endless.err) == (2, True)


def test_host_and_environment_are_aliases(fleet, new_name) -> None:
    registered = fleet("host", "register", new_name("build"), "--label", "disk=nvme", "--json")
    made = fleet("environment", "create", "--host", "cli", "--cpus", "1", "--memory", "4", "--json")

    assert registered.json["labels"] == {"disk": "nvme"}
    assert made.json["node"] == "cli"
    assert "memory 4 means 4 MiB" in made.err


def test_instance_name_works_wherever_its_uuid_does(fleet, served, new_name) -> None:
    name = new_name("vm")
    uuid = created(fleet, name=name)["uuid"]
    audit = ("ctl", "audit", "--all", "--config", str(served.config), "--object")

    for words in (("instance", "show"), ("operation", "list", "--instance"), ("decision", "list", "--instance")):
        assert uuid in fleet(*words, name, "--json").out
    assert uuid in fleet(*audit, f"instance:{name}").out
    assert (
        fleet("explain", "--instance", name, "--reason", "resize", "--cpus", "2", "--json").json.get("code")
        != "not_found"
    )


def test_delete_continues_after_refusal(fleet, new_name) -> None:
    name = new_name("vm")
    uuids = [created(fleet, name=name)["uuid"], created(fleet, name=new_name("vm"))["uuid"]]

    ended = fleet("instance", "delete", name, "absent", uuids[1], "--json")

    assert ended.code == 1
    assert [item["uuid"] for item in ended.json["items"]] == uuids
    assert [item["instance"] for item in ended.json["refused"]] == ["absent"]
