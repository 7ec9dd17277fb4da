"""`fleet status` and `fleet notify mute` against a real API. No reconciler runs, which is a condition too."""

import csv
import time
from contextlib import closing
from datetime import datetime, timedelta

import pytest

from fleet.client import Client
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import expiries
from fleet.ledger.records.access.expiries import Issued
from tests.support.ledger.fleet_setup import execute

NODES = [f"dead-{number}" for number in range(5)]
FIRST = "node_missing:dead-0"


@pytest.fixture(scope="module", autouse=True)
def missing_nodes(served):
    for name in NODES:
        served.node(name)
    with closing(Database(served.database_url)) as db:
        execute(db, "UPDATE nodes SET state = 'missing'")


def mutes(admin):
    conditions = admin.get("/attention").json()["conditions"]
    return {condition["id"]: condition["muted_until"] for condition in conditions if condition["muted_until"]}


def test_status_begins_with_a_few_conditions_of_each_kind(fleet):
    ended = fleet("status")
    conditions, _ = ended.out.split("Could I lose a host now? No.")

    assert ended.code == 1
    assert conditions.startswith("Needs attention now: 6.\nfleet could not find out all about missing nodes")
    assert "critical    Node dead-0 is missing.\n            next: Check its power" in conditions
    assert f"id {FIRST}, since 20" in conditions
    assert "`fleet node remove dead-0`" in conditions
    assert "dead-3" not in conditions
    assert "`fleet status --conditions` also lists 2 more of the kind node_missing." in conditions
    assert "id reconciler_silent" in conditions


def test_status_has_the_first_three_expiries_and_their_number(served, fleet):
    soon = int(time.time()) + 86_400
    with closing(Database(served.database_url)) as db:
        expiries.record(db, {name: Issued(soon, 2 * soon) for name in NODES})
        try:
            expiring = fleet("--json", "status").json["expiring"]
        finally:
            expiries.record(db, {name: Issued(2 * soon, 2 * soon) for name in NODES})

    assert ([item["kind"] for item in expiring["items"]], expiring["total"]) == (3 * ["certificate"], len(NODES))


@pytest.mark.parametrize("form", [[], ["--json"], ["--csv"], ["--simple"]])
def test_option_lists_all_conditions_and_keeps_the_exit_code(fleet, form):
    ended = fleet(*form, "status", "--conditions")

    assert ended.code == 1
    assert [name for name in NODES if f"node_missing:{name}" in ended.out] == NODES
    assert "backup" not in ended.out


@pytest.mark.parametrize("form", ["--csv", "--simple"])
def test_scripts_get_only_the_checks(fleet, form):
    ended = fleet(form, "status")
    header, *rows = csv.reader(ended.out.splitlines())

    assert header == ["subject", "ok", "summary", "detail", "next_step"]
    assert " ".join(row[0] for row in rows) == "database redis api reconciler storage fencing room backups"
    assert "--conditions" in ended.err


def test_mute_shows_in_the_status_and_the_audit_log_until_it_is_ended(served, admin, fleet):
    answer = fleet("--json", "notify", "mute", FIRST, "--for", "2d").json

    left = datetime.fromisoformat(answer["muted_until"]) - served.now()
    assert timedelta(hours=47) < left <= timedelta(days=2)
    assert mutes(admin) == {FIRST: answer["muted_until"]}
    assert f", muted until {answer['muted_until'][:10]}" in fleet("status").out

    for _ in range(2):
        assert fleet("notify", "unmute", FIRST).code == 0
    assert mutes(admin) == {}
    events = admin.get("/admin/events?acts=true&object_type=cluster").json()["items"]
    assert [event["payload"]["seconds"] for event in events if event["payload"].get("condition") == FIRST] == [
        0,
        172_800,
    ]


def test_python_client_reads_and_mutes_conditions(served):
    with Client(served.url, namespace="system", key=served.admin_key) as client:
        client.mute("node_missing:dead-1", 60)
        _, muted, *_ = client.status().conditions
        client.mute(muted.id, 0)

    assert (muted.object_type, muted.object) == ("node", "dead-1")
    assert muted.started_at < muted.muted_until


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["mute", "node_missing:nobody", "--for", "1h"], 1, "`fleet status` lists the ids"),
        (["unmute", "node_missing"], 1, "no condition has the id node_missing"),
        (["mute", "", "--for", "1h"], 1, "condition"),
        (["mute", 300 * "x", "--for", "1h"], 1, "255"),
        (["mute", FIRST], 2, "--for"),
        (["mute", FIRST, "--for", "soon"], 2, "is not a duration"),
        (["mute", FIRST, "--for", "0"], 2, "between 1s and 365d"),
        (["mute", FIRST, "--for", "366d"], 2, "between 1s and 365d"),
    ],
)
def test_bad_input_mutes_nothing(admin, fleet, words, code, text):
    ended = fleet("notify", *words)

    assert ended.code == code, ended.err
    assert text in ended.err
    assert mutes(admin) == {}


@pytest.mark.parametrize("is_tenant", [True, False], ids=["tenant", "read-only admin"])
def test_only_a_writing_admin_mutes(admin, fleet, monkeypatch, new_name, is_tenant):
    namespace = "system"
    if is_tenant:
        namespace = admin.post("/auth/namespaces", {"name": new_name("ns")}).json()["name"]
    made = admin.post(f"/auth/namespaces/{namespace}/keys", {"name": new_name("key"), "read_only": not is_tenant})
    monkeypatch.delenv("FLEET_KEY_FILE")
    monkeypatch.setenv("FLEET_NAMESPACE", namespace)
    monkeypatch.setenv("FLEET_KEY", made.json()["key"])

    ended = fleet("notify", "mute", FIRST, "--for", "1h")

    assert ended.code == 1
    assert "forbidden" in ended.err
    assert mutes(admin) == {}
    assert ("dead-0" in fleet("status").out) is not is_tenant
