"""The current code works on ledgers written by earlier releases."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import inspect
from starlette.testclient import TestClient

from fleet.hypervisor.simulated.state import read_state
from fleet.ledger.backup import loading
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks import address_list
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate, run_alembic
from fleet.ledger.migrations.versions.r0036_one_release import RENAMED
from fleet.ledger.nodes import abilities, outages
from fleet.ledger.records import instances as instance_records
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.snapshots import snapshot_hosts, snapshot_schedules
from fleet.ledger.upgrades import earlier_ratio
from fleet.model.nodes.features import Feature
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUps
from fleet.services.audit import backups
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.base.wake import sweep_once
from fleet.services.disk_snapshots.history import newest_ancestor
from fleet.services.explaining.decisions import replay_last
from fleet.services.monitoring import guest_troubles, verification
from tests.compat import baseline_files
from tests.compat.api_responses import api, login
from tests.compat.baseline_files import BASELINES
from tests.compat.packed_files import unpack
from tests.compat.scenario import safekeeping
from tests.compat.sql_script import load
from tests.provision import MARIADB_DUMP, required
from tests.servers import wait_until
from tests.support.api.served import METRICS, clean_environment
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.programs.forked_daemons import ForkedDaemon

SCRIPTS = baseline_files.matching("*.sql")
OF_FIRST_RELEASE = [script for script in SCRIPTS if script.stem.startswith("r0009")]
OF_LATER_RELEASES = [script for script in SCRIPTS if script not in OF_FIRST_RELEASE]
SINCE_0_3_0 = [script for script in SCRIPTS if script.stem >= "r0022"]
SINCE_0_4_0 = [script for script in SCRIPTS if script.stem >= "r0027"]
SINCE_0_5_0 = [script for script in SCRIPTS if script.stem >= "r0035"]
WORKER_SECONDS_MAX = 120
CHANGED = {
    r"/instances/\S+/why sentences": "reworded; the verdict and the facts are compared",
    r"/decisions/\S+ record remedies \d+ text": "reworded; the change and its result are compared",
    r"/admin/config/\w+ meaning": "the help text was reworded",
    "/admin/config/CPU_MODEL (value|default|accepted)|/admin/snapshot config CPU_MODEL": "its default is `common`",
    r"/admin/config/(AUTO_(EVACUATE|RETURN|LEAVE_BROKEN_HOST)|RECOVERY_PACE) (is_set|updated_at|updated_by)": (
        "the upgrade stores the earlier default; the value is compared"
    ),
    r"(/admin/config/|.*snapshot config )(CONFIRM_DATA_LOSS|INCREMENTAL_SNAPSHOTS|(STRICT|UNIQUE)_NAMES)": "always on",
    "/client-settings confirm_data_loss": "a command on a terminal always asks",
    r"/admin/config/RAM_OVERCOMMIT_RATIO (default|is_set|updated_at|updated_by)": "the upgrade may keep the old ratio",
    r"(/admin/config/|/admin/snapshot config )(ENFORCE_NEIGHBOUR_RULES|DEFAULT_RESTART|SHOW_NODES_TO_TENANTS).*": (
        "their defaults are the safe ones"
    ),
    "/admin/config items": "has more keys; each old one is asked for by itself",
    "/admin/config-groups items": "has other keys; each old one is asked for by itself",
    r"\S+/events items kept \d+ sentence": "the wording may change; the message and the payload are compared",
    r"\S+/events items kept \d+ part": "numbers a decision's events, of which one may be skipped",
    r"/attention (?!conditions|unknown)\w+": "0.6.0 lists only conditions",
    "/attention conditions by id backup_overdue (severity|sentence)": "it is critical after three days",
    r"/nodes.* worker (announces_stop|evacuates|forks|resizes|updates)": "every worker of a release can do these",
    r"/nodes.* worker closed_networks": "the upgrade closes the bridges",
    r"/instances/\S+ actions change_disc": "reworded: a disc is a CD-ROM",
    r"/operations.* cancel_requested_at": "0.1.0 has written the cancel of a migration only to its step",
    "/placements/survival survives": "counts the data too; the stranded instances of each loss are compared",
    r"/top busiest \d+ (?!cpu_use)\w+": "equally busy guests come in any order; the loads are compared",
}
"""Patterns of responses that changed on purpose, such as bug fixes, each with its reason."""
# A node call that only the workers of earlier releases made.
# Earlier releases listed these among a key's routes, although only nodes and control hosts can use them.
INTERNAL_ROUTES = re.compile(r"\w+ (/nodes/\{name\}/(calls|operations)/|/images/copies/).*")
OPEN_WORK = """
    SELECT kind FROM operations JOIN nodes ON nodes.id = node_id WHERE finished_at IS NULL AND backend = 'simulated'
        AND nodes.state <> 'missing'
    UNION ALL SELECT kind FROM tasks WHERE finished_at IS NULL
    UNION ALL SELECT name FROM instances WHERE state = 'pending'
    UNION ALL SELECT node FROM maintenance_guests
    UNION ALL SELECT name FROM disk_snapshots WHERE state = 'creating' AND operation_uuid = ''
"""
MOVED = (
    "to-prepare",
    "to-copy",
    "unreported-copy",
    "to-settle",
    "to-clean",
    "growing",
    "drained",
    "rebuilt",
    "restarted",
)
ENDS = {
    **{name: ("running", f"{name}-to") for name in MOVED},
    "drained-later": ("running", "drained-to"),
    "cancelled-copy": ("running", "cancelled-copy-from"),
    "lost": ("lost", "lost-from"),
    "pending": ("running", "full"),
    "waiting": ("running", "sim-a"),
    "interrupted": ("running", "sim-b"),
    "asleep": ("sleeping", "sim-sleepy"),
    "falling-asleep": ("sleeping", "sim-sleepy"),
}
"""The state and node of the instances of the scenario, once their open work has ended."""
ENDS_WITH_SNAPSHOTS = {
    "restored": ("running", "restored-to"),
    "to-snapshot": ("running", "keeper"),
    "to-restore": ("stopped", "keeper"),
    "waiting-for-snapshot": ("running", "keeper"),
}
ENDS_SINCE_0_3_0 = {
    **{name: ("running", name) for name in ("disk-growing", "disk-removing", "disk-released")},
    **{name: ("running", name) for name in ("patch-finished", "patch-ready", "patch-draining", "patch-skipped")},
    "patch-waiting": ("running", "patch-waiting-to"),
    "moving-disks": ("running", "equipped-to"),
    "moving-cores": ("running", "equipped-to"),
    "moving-devices": ("stopped", "equipped-to"),
    "to-refit": ("stopped", "equipped"),
    "disk-adding": ("running", "equipped"),
    "disks-to-restore": ("stopped", "equipped"),
    "waiting-for-import": ("running", "keeper"),
    "salvaged": ("running", "salvaged-to"),
}
FIRST_DISKS = {"data": (2, "bulk"), "shared": (3, "ceph"), "scratch": (4, "default")}
DATA_DISKS = {
    "disk-growing": FIRST_DISKS | {"data": (9, "bulk")},
    "disk-removing": {"shared": (3, "ceph"), "scratch": (4, "default")},
    "disk-released": FIRST_DISKS,
    "disk-adding": FIRST_DISKS | {"added": (7, "ceph")},
    "disks-to-restore": FIRST_DISKS,
    "moving-disks": FIRST_DISKS,
    "salvaged": FIRST_DISKS | {"shared-scratch": (5, "ceph")},
    "waiting-for-import": {"archive": (3, "default")},
}
"""The GiB and the pool of each disk, once the open work has ended."""
EVACUATED = {"rebuilt-from", "restarted-from", "restored-from", "salvaged-from"}


@dataclass(frozen=True)
class Ledger:
    """A migrated ledger of an earlier release, with that release's responses."""

    script: Path
    url: str
    database: Database
    at_us: int
    secrets: dict[str, str]
    domains: dict[str, Any]  # the files of the simulated nodes, by name
    snapshot_store: dict[str, str]  # its packed files; empty before 0.2.0
    answers: dict[str, Any]


@pytest.fixture(params=SCRIPTS, ids=lambda path: path.stem)
def ledger(request: pytest.FixtureRequest) -> Iterator[Ledger]:
    script: Path = request.param
    url = request.getfixturevalue(f"{script.stem.rpartition('-')[2]}_url")
    load(url, baseline_files.read(script))
    kept = json.loads(baseline_files.read(script.with_suffix(".json")))
    with closing(Database(url)) as database:
        migrate(database)
        yield Ledger(
            script=script,
            url=url,
            database=database,
            at_us=kept["at_us"],
            secrets=kept["secrets"],
            domains=kept.get("domains", {}),
            snapshot_store=kept.get("snapshot_store", {}),
            answers={path: answer for path, answer in kept.items() if path.startswith("/")},
        )


def on_alternating_databases(scripts: list[Path]) -> pytest.MarkDecorator:
    """Each release runs on one database, the newest on MariaDB. `./dev soak` runs each on both."""
    newest_first = sorted({script.stem.partition("-")[0] for script in scripts}, reverse=True)
    selected = {f"{revision}-{name}" for revision, name in zip(newest_first, cycle(["mariadb", "sqlite"]))}
    cases = [pytest.param(script, marks=() if script.stem in selected else pytest.mark.soak) for script in scripts]
    return pytest.mark.parametrize("ledger", cases, indirect=True, ids=lambda path: path.stem)


def differences(old: Any, new: Any, at: str) -> Iterator[str]:
    """Compare two responses, ignoring new fields and new routes."""
    if any(re.fullmatch(pattern, at) for pattern in CHANGED):
        return
    if at == "/auth/permissions routes":
        yield from (f"{at}: {route} is gone" for route in old if not (route in new or INTERNAL_ROUTES.fullmatch(route)))
    elif re.fullmatch(r"(/admin/snapshot nodes \d+|/nodes.* worker) features", at):
        if {name for name in old if name in set(Feature)} != set(new):  # the others described a release
            yield f"{at}: {old!r} became {new!r}"
    elif isinstance(old, str) and (action := re.fullmatch(r"/instances/(\S+) actions \w+", at)):
        with_uuid = re.sub(r"(`fleet instance \w+) [^ `]+", rf"\1 {action[1]}", old)  # a name can be ambiguous
        with_holder = with_uuid.replace("protected; after `", "protected; after the admin's `")
        if new not in {old, with_uuid, with_holder}:
            yield f"{at}: {old!r} became {new!r}"
    elif re.fullmatch(r"\S+/events items", at):
        yield from differences(without_idle_features(old), without_idle_features(new), f"{at} kept")
    elif at == "/attention conditions" and len(old) == len(new):  # their order follows their severities
        yield from differences({one["id"]: one for one in old}, {one["id"]: one for one in new}, f"{at} by id")
    elif re.fullmatch(r"/placements/survival items \d+", at):
        yield from differences_of_loss(old, new, at)
    elif isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from differences(value, new.get(key, "nothing"), f"{at} {key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for place, (one, other) in enumerate(zip(old, new, strict=True)):
            yield from differences(one, other, f"{at} {place}")
    elif old != new:
        yield f"{at}: {old!r} became {new!r}"


def without_idle_features(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """A replay skips the stage `features` if it has dropped no node, and the request needed only a release."""
    return [
        event for event in events if event["message"] != "schedule at stage features" or event["payload"]["dropped"]
    ]


def differences_of_loss(old: dict[str, Any], new: dict[str, Any], at: str) -> Iterator[str]:
    """Today's planner may choose other nodes, but must not strand more. It also lists instances that are arriving."""
    planned = {restart["instance"]: restart for restart in new["instances"]}
    known = [planned.get(restart["instance"], {}) for restart in old["instances"]]
    restarts = [
        restart | {name: today.get(name) for name in ("to", "why")}
        for restart, today in zip(old["instances"], known, strict=True)
    ]
    yield from differences(restarts, known, f"{at} instances")
    for name in ("loss", "nodes"):
        yield from differences(old[name], new[name], f"{at} {name}")
    stranded = sum(restart.get("to") is None for restart in known)
    if stranded > old["stranded"] or new["stranded"] < stranded or new["local_disks"] < old["local_disks"]:
        yield f"{at}: {old} became {new}"


@pytest.mark.system
@on_alternating_databases(SCRIPTS)
def test_responses_match_old_release(ledger: Ledger) -> None:
    lease = leases.acquire(ledger.database, "test", "test", 600)
    guest_troubles.store(ledger.database, lease)  # no earlier reconciler did, so the API would call them unknown
    # Before 0.2.0, the API verified the ledger on each request. Today's reports the reconciler's verification.
    if "verified_at" not in ledger.answers["/admin/resources"]["drift"]:
        verification.store_if_due(ledger.database, lease, 0)
    with api(ledger.url, ledger.at_us, ledger.secrets["system"]) as client:
        found = []
        for path, old in ledger.answers.items():
            is_snapshot = re.fullmatch("/snapshots/[^/]+", path)  # a bare name stays in the admin's namespace
            query = f"?namespace={old['namespace']}" if is_snapshot else ""
            found += differences(old, client.get(path + query).json(), path)

    assert not found, "\n".join(found)


@pytest.mark.system
@pytest.mark.parametrize(
    "script",
    [
        pytest.param(script, marks=() if script.stem[:5] in {"r0012", "r0035"} else pytest.mark.soak)
        for script in baseline_files.matching("*-mariadb.sql")
    ],
    ids=lambda path: path.stem,
)
def test_old_backup_is_loaded_whole(
    script: Path, mariadb_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = required(MARIADB_DUMP)
    for name, value in program.environment().items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PATH", str(program.path.parent), prepend=os.pathsep)
    kept = json.loads(baseline_files.read(script.with_suffix(".json")))
    lists = {path: kept[path] for path in ("/instances", "/instances?limit=1000", "/snapshots") if path in kept}
    key = tmp_path / "admin.key"
    key.write_text(kept["secrets"]["system"])
    load(mariadb_url, baseline_files.read(script))
    with closing(Database(mariadb_url)) as db:
        backup = backups.write(db, tmp_path, admin_key_file=key, host="c1", now=datetime.now(UTC), keep=1)

        backups.load(db, backup, key)

        with api(mariadb_url, kept["at_us"], key.read_text()) as client:
            found = [line for path, old in lists.items() for line in differences(old, client.get(path).json(), path)]
        assert not found, "\n".join(found)
        assert address_list.UNLISTED.all(db, after="", limit=1) == []
        assert earlier_ratio.author(db) != earlier_ratio.UNCHECKED

        ended = discard_open_work(db, "test")  # the rest of `fleet ctl load-backup`

        assert ended
        assert rows(db, "SELECT kind FROM operations WHERE finished_at IS NULL AND kind <> 'delete'") == []
        assert verify(db).differences == ()


def test_old_keys_log_in_and_old_decisions_replay(ledger: Ledger) -> None:
    """One test, because loading and migrating the ledger takes longer than either check."""
    with api(ledger.url, ledger.at_us, ledger.secrets["system"]) as client:
        answers = {
            name: login(client, "tenant", secret).status_code
            for name, secret in ledger.secrets.items()
            if name.startswith("tenant")
        }
        node = client.get("/operations", headers={"Authorization": f"Bearer {ledger.secrets['node sim-a']}"})

    assert answers.pop("tenant expired") == 401
    assert answers.keys() >= {"tenant plain", "tenant rotated", "tenant before rotation"}
    assert answers == dict.fromkeys(answers, 200)
    assert {operation["node"] for operation in node.json()["items"]} == {"sim-a"}

    # The baselines before 0.3.0 have all their decisions on a default page.
    listed = ledger.answers.get("/decisions?limit=1000") or ledger.answers["/decisions"]

    replayed = replay_last(ledger.database, 1000)

    assert replayed.differing == {}
    assert (replayed.same, replayed.not_kept) == (len(listed["items"]), 0)


@pytest.mark.parametrize("ledger", SINCE_0_3_0, indirect=True, ids=lambda path: path.stem)
def test_values_that_no_response_shows_are_read(ledger: Ledger) -> None:
    db = ledger.database
    uuids = {instance["name"]: instance["uuid"] for instance in ledger.answers["/instances?limit=1000"]["items"]}
    ancestors = {}
    for name in ("rolled-back", "fork-of-rolled-back", "of-snapshot", "of-import"):
        instance = instance_records.get(db, uuids[name])
        assert instance is not None
        ancestor = newest_ancestor(db, instance)
        ancestors[name] = ancestor and (ancestor.snapshot.name, ancestor.is_certain)
    with time_travel.still(db, ledger.at_us):
        needed_bytes = snapshot_schedules.needed_bytes(db, uuids["too-large"])
        free_bytes = snapshot_hosts.free_bytes_by_host(db, 3600)
        cluster = outages.read(db)
    (cut_off,) = abilities.listing(db, ["cut-off"])

    assert ancestors == {
        "rolled-back": ("older", True),
        "fork-of-rolled-back": ("older", True),
        "of-snapshot": ("older", True),
        "of-import": ("imported", True),
    }
    sums_bytes = 24 if ledger.script in SINCE_0_5_0 else 0
    assert needed_bytes == 5 * (256 * 1024 + sums_bytes)  # five empty qcow2 files, each with its compressed sums
    assert free_bytes["control"] > 0
    assert cluster.attempts == 1  # both were made in one outage
    assert {outage.name for outage in cluster.outages if outage.heard_at} == {"cut-off"}
    assert cut_off.endpoint is not None
    assert cut_off.endpoint.pools == {"bulk": "/srv/bulk"}
    assert (cut_off.endpoint.shared_cpus, cut_off.endpoint.unshared_cells) == ("0-3", (1,))


@pytest.mark.system
@on_alternating_databases(OF_FIRST_RELEASE)
def test_queued_and_interrupted_operations_complete(ledger: Ledger, redis_url: str, tmp_path: Path) -> None:
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL={ledger.url}\nREDIS_URL={redis_url}\nINSTANCES_PATH={tmp_path}\n")
    sweep_once(ledger.database, WakeUps(connect(redis_url)))
    log = tmp_path / "worker.log"
    options = ("--config", config, "--all-simulated", "--once")
    worker = ForkedDaemon("worker", *options, environment=clean_environment(), log=log)
    assert worker.wait(WORKER_SECONDS_MAX) == 0, log.read_text()

    with api(ledger.url, now_us(ledger.database), ledger.secrets["system"]) as client:
        states = {one["name"]: one["state"] for one in client.get("/instances").json()["items"]}
    assert {states.get(name) for name in ("waiting", "interrupted", "forked")} == {"running"}
    assert "deleting" not in states
    assert verify(ledger.database).differences == ()


def bring_to_present(ledger: Ledger) -> None:
    """Shift all stored times as if the release had stopped just now. Otherwise every deadline has passed."""
    elapsed_us = now_us(ledger.database) - ledger.at_us
    schema = inspect(ledger.database.engine)
    for table in schema.get_table_names():
        for column in schema.get_columns(table):
            name = column["name"]
            if name.endswith("_at") and not column.get("computed"):
                execute(ledger.database, f"UPDATE {table} SET {name} = {name} + {elapsed_us} WHERE {name} > 0")
    # These nodes send no sample, so after a pause the tasks would wait for them.
    execute(ledger.database, "UPDATE leases SET expires_at = 1 WHERE expires_at = 0")
    loading.stamp(ledger.database)  # an upgrade loads no dump, so no guest must wait for a survey of the nodes


def finish_open_work(ledger: Ledger, redis_url: str, folder: Path) -> None:
    """Run a reconciler and a worker on the release's domains until nothing is open."""
    (folder / "simulated-domains").mkdir()
    for name, content in ledger.domains.items():
        (folder / "simulated-domains" / name).write_text(json.dumps(content))
    unpack(ledger.snapshot_store, folder / "snapshots")
    config = folder / "config"
    config.write_text(
        f"DATABASE_URL={ledger.url}\nREDIS_URL={redis_url}\nINSTANCES_PATH={folder}\n"
        f"SNAPSHOTS_PATH={folder}/snapshots\nSNAPSHOTS_RESERVATION_GB=0\n"
    )
    log = folder / "daemons.log"
    with ExitStack() as stack:
        stack.callback(lambda: print(log.read_text()))
        for daemon, *options in (("reconciler",), ("worker", "--all-simulated")):
            process = ForkedDaemon(daemon, "--config", config, *options, environment=clean_environment(), log=log)
            stack.callback(process.wait)
            stack.callback(process.terminate)
        stack.callback(lambda: print("open:", rows(ledger.database, OPEN_WORK)))
        client = stack.enter_context(api(ledger.url, None, ledger.secrets["system"], config))
        for snapshot in client.get("/snapshots").json()["items"]:
            if snapshot["imported"] and snapshot["state"] == "creating":
                client.post(f"/snapshot-imports/{snapshot['uuid']}/complete").raise_for_status()

        def has_all_ended() -> bool:
            if ledger.script in SINCE_0_3_0:
                patch_nodes(client)
            return not rows(ledger.database, OPEN_WORK)

        wait_until(has_all_ended, seconds=WORKER_SECONDS_MAX, what="all work has ended", poll_seconds=0.1)


def patch_nodes(client: TestClient) -> None:
    """Do the part of a maintenance that falls to the operator's tool, and to a node that has rebooted."""
    for member in client.get("/maintenance").json()["nodes"]:
        if member["state"] == "ready":
            client.post(f"/maintenance/nodes/{member['node']}/done").raise_for_status()
        elif member["state"] == "returning":
            client.put(f"/nodes/{member['node']}/metrics", json={"metrics": METRICS}).raise_for_status()


@pytest.mark.system
@on_alternating_databases(OF_LATER_RELEASES)
def test_open_operations_and_tasks_complete(ledger: Ledger, redis_url: str, tmp_path: Path) -> None:
    was_open = {row["uuid"] for row in rows(ledger.database, "SELECT uuid FROM operations WHERE finished_at IS NULL")}
    bring_to_present(ledger)

    finish_open_work(ledger, redis_url, tmp_path)

    with api(ledger.url, now_us(ledger.database), ledger.secrets["system"]) as client:
        instances = {instance["name"]: instance for instance in client.get("/instances?limit=1000").json()["items"]}
        operations = [client.get(f"/operations/{uuid}").json() for uuid in was_open]
        assert {task["state"] for task in client.get("/tasks").json()["items"]} == {"done"}
        assert {snapshot["state"] for snapshot in client.get("/snapshots").json()["items"]} <= {"ready"}
        if ledger.script in SINCE_0_3_0:
            check_data_disks(client, instances, tmp_path)
            check_hardware(client, instances, tmp_path)
            check_maintenance(client)
        if ledger.script in SINCE_0_4_0:
            check_shop(client, instances)
        if ledger.script in SINCE_0_5_0:
            check_office(client, instances, tmp_path)
    undone = [(op["instance_uuid"], op["state"]) for op in operations if op["finished_at"] and op["state"] != "done"]
    assert undone == [(instances["cancelled-copy"]["uuid"], "cancelled")]
    ends = ENDS | ENDS_WITH_SNAPSHOTS if ledger.snapshot_store else ENDS
    if ledger.script in SINCE_0_3_0:
        ends = ends | ENDS_SINCE_0_3_0
    for name, (state, node) in ends.items():
        instance = instances[name]
        assert (name, instance["state"], instance["node"]) == (name, state, node)
        assert disks_gb(instance, tmp_path) == {node: instance["disk_gb"]}
    assert instances["growing"]["disk_gb"] == 100
    assert instances["web-1"]["memory_mb"] == 1024
    assert instances["forked"]["state"] == "running"
    assert instances.keys().isdisjoint({"deleting", "occupant"})
    assert rows(ledger.database, "SELECT * FROM charges WHERE role = 'incoming'") == []
    assert verify(ledger.database).differences == ()


def check_data_disks(client: TestClient, instances: dict[str, Any], folder: Path) -> None:
    for name, expected in DATA_DISKS.items():
        instance = instances[name]
        listed = {disk["name"]: (disk["size_gb"], disk["pool"]) for disk in instance["data_disks"]}
        hypervisor = read_state(folder / "simulated-domains" / f"{instance['node']}.json")
        files = {disk.name: (disk.size_gb, disk.pool) for disk in hypervisor.data_files[instance["uuid"]].values()}
        assert (name, listed, instance["unconfirmed_disks"]) == (name, expected, [])
        assert (name, files, hypervisor.get(instance["uuid"]).detached_disks) == (name, expected, ())
    for name, sizes_gb in (
        ("unfinished-with-disks", {"root": 1, "shared": 8, "added": 6}),
        ("unfinished-import", {"root": 2, "archive": 4}),
    ):
        held = client.get(f"/snapshots/{name}").json()["disks"]
        assert {disk["name"]: disk["size_gb"] for disk in held} == sizes_gb


def check_hardware(client: TestClient, instances: dict[str, Any], folder: Path) -> None:
    for name, cores, page_size_mb, devices, resources in (
        ("moving-cores", 1, 2, 0, {"licence": 3}),
        ("moving-devices", 0, 0, 2, {"nic": 2}),
        ("to-refit", 1, 2, 0, {"licence": 2}),
    ):
        instance = instances[name]
        domain = read_state(folder / "simulated-domains" / f"{instance['node']}.json").get(instance["uuid"])
        held = instance["hardware"]
        assert (name, len(held["cores"]), len(held["devices"])) == (name, cores, devices)
        assert (name, instance["huge_pages_mb"], instance["custom_resources"]) == (name, page_size_mb, resources)
        assert [list(core) for core in domain.hardware.cores] == held["cores"]
        assert domain.hardware.page_size_mb == page_size_mb
    (claim,) = client.get("/auth/namespaces/lab/claims").json()["items"]
    used = {"gpus": 0, "dedicated-cpus": 7, "huge-pages-mb": 2048, "nic": 3, "licence": 5, "pool/bulk": 2}
    assert claim["used_resources"] == used


def check_shop(client: TestClient, instances: dict[str, Any]) -> None:
    for name, pool in (("root-moving", "bulk"), ("in-rbd", "vms")):
        assert (name, instances[name]["state"], instances[name]["pool"]) == (name, "running", pool)
    for name in ("in-rescue", "to-rescue"):
        assert (name, instances[name]["state"], instances[name]["rescue"]["image"]) == (name, "running", "kept")

    request = {"namespace": "shop", "cpus": 1, "memory_mb": 512, "networks": ["shop"], "placement": {"node": "shop-a"}}
    uuid = client.post("/instances", json=request).raise_for_status().json()["uuid"]
    last = client.get(f"/instances/{uuid}").json()
    assert (last["interfaces"][0]["addresses"], last["disk_iops"]) == (["10.20.0.13/24"], 500)
    assert client.post("/instances", json=request).json()["code"] == "quota_exceeded"


def check_office(client: TestClient, instances: dict[str, Any], folder: Path) -> None:
    installed = instances["installed"]
    assert installed["cdroms"] == ["", "installer"]
    assert installed["virtual_hardware"].items() >= safekeeping.HARDWARE.items()
    assert installed["notes"] == "Ask Ann"
    assert instances["filed"]["interfaces"][0]["addresses"] == ["10.30.0.11/24", "2001:db8:30::10/64"]
    disk = safekeeping.root_disk(folder, instances["of-chain"]["uuid"])
    assert disk.read(0, len(safekeeping.LAST_CONTENT)) == safekeeping.LAST_CONTENT
    assert client.get("/snapshot-policy?namespace=office").json()["keep"] == 7


def check_maintenance(client: TestClient) -> None:
    states = {member["node"]: member["state"] for member in client.get("/maintenance").json()["nodes"]}
    finished = {f"patch-{name}": "finished" for name in ("finished", "returning", "ready", "draining", "waiting")}
    assert states == finished | {"patch-skipped": "skipped", "patch-left-out": "left_out"}
    assert {client.get(f"/nodes/{name}").json()["scheduling"] for name in states} == {"enabled"}


def disks_gb(instance: dict[str, Any], folder: Path) -> dict[str, int]:
    """The instance's disk on each node that has its domain. An evacuated node keeps its own until it returns."""
    return {
        file.stem: domain["disk_gb"]
        for file in folder.glob("simulated-domains/*.json")
        if file.stem not in EVACUATED
        for domain in json.loads(file.read_text())["domains"]
        if domain["uuid"] == instance["uuid"]
    }


def test_each_revision_keeps_all_rows(ledger_url: str) -> None:
    later_data = {
        "r0010": """UPDATE instances SET guest = '{"addresses": ["192.0.2.7"]}', image_id = uuid""",
        "r0011": "INSERT INTO storages (name, used_disk_gb, updated_at) VALUES ('nfs', 7, 1)",
    }
    with closing(Database(ledger_url)) as db:
        load(ledger_url, baseline_files.read(BASELINES / f"r0009-{'sqlite' if db.is_sqlite else 'mariadb'}.sql"))
        for revision in (*later_data, "head"):
            tables = set(inspect(db.engine).get_table_names()) - {"alembic_version"}
            before = {table: rows(db, f"SELECT * FROM {table}") for table in tables}
            run_alembic(db, revision)
            for table, old_name, new_name in RENAMED if revision == "head" else ():
                for row in before.get(table, ()):
                    row[new_name] = row.pop(old_name)
            if revision == "head":
                pools = [(row["node_id"], row["total"], row["used"]) for row in before.pop("node_gpu_pools")]
                supplies = rows(db, "SELECT node_id, total, used FROM node_resources WHERE name LIKE 'gpus%'")
                assert sorted(tuple(row.values()) for row in supplies) == sorted(pools)
                settings = {row["name"]: row for row in rows(db, "SELECT * FROM config")}  # with earlier defaults
                assert all(settings[row["name"]] == row for row in before.pop("config"))
            for table, old in before.items():
                assert not list(differences(old, rows(db, f"SELECT * FROM {table}"), table))
            with db.engine.begin() as conn:
                conn.exec_driver_sql(later_data.get(revision, "SELECT 1"))
