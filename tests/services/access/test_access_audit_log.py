"""The audit log answers who has created a guest and who has read its disk, for 400 days."""

import csv
import io
from contextlib import redirect_stdout
from typing import Any

import pytest

from fleet.cli.monitoring.audit_text import print_audit
from fleet.cli.printing.output import Output, OutputFormat
from fleet.ledger.checks import retention
from fleet.ledger.records.access import namespaces
from fleet.model.config.cluster_config import ClusterConfig
from fleet.services.access.caller import Caller
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.tasks import drain
from tests.support.api.api_client import ADMIN, client_for
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system
site = sites.site_on_emptied_ledger
SMALL = {"cpus": 1, "memory_mb": 512, "disk_gb": 1}
DAY_US = 86_400_000_000
ANN = Caller(namespace="shop", key="ann")
BOB = Caller(namespace="shop", key="bob")


class Api:
    def __init__(self, site: Outage) -> None:
        self.site = site
        self.caller = ADMIN
        self.client = client_for(site.context, lambda: self.caller)
        namespaces.ensure(site.db, "shop")

    def send(self, caller: Caller, request: str, body: Any = None) -> Any:
        self.caller = caller
        answer = self.client.request(*request.split(), json=body).raise_for_status()
        self.site.work()
        return answer.json() if "json" in answer.headers.get("content-type", "") else None

    def entries(self, **search: str) -> list[dict[str, Any]]:
        self.caller = ADMIN
        answer = self.client.get("/admin/events", params={"acts": True, "newest_first": False, **search})
        return list(answer.raise_for_status().json()["items"])

    def story(self, name: str, **search: str) -> list[tuple[str, str]]:
        return [(entry["by"], entry["message"]) for entry in self.entries(object_id=name, **search)]

    def saved_guest(self) -> str:
        uuid = self.send(ANN, "POST /instances", {**SMALL, "name": "web"})["uuid"]
        self.send(ANN, f"POST /instances/{uuid}/snapshots", {"name": "first"})
        return str(uuid)


@pytest.fixture
def api(site: Outage) -> Api:
    return Api(site)


def pass_days(site: Outage, days: int) -> None:
    times = {"events": ["at"], "instances": ["updated_at"], "operations": ["created_at", "updated_at", "finished_at"]}
    for table, columns in (times | {"config": ["updated_at"]}).items():
        changes = ", ".join(f"{column} = {column} - {days * DAY_US}" for column in columns)
        execute(site.db, f"UPDATE {table} SET {changes}")
    retention.sweep(site.db, site.lease, ClusterConfig())


def test_entries_and_all_names_outlast_their_guest_and_namespace_for_400_days(site: Outage, api: Api) -> None:
    uuid = api.saved_guest()
    api.send(BOB, "GET /snapshots/first/disk")
    api.send(ANN, f"PATCH /instances/{uuid}", {"name": "www"})
    api.send(ANN, "DELETE /snapshots/first")
    api.send(ANN, f"DELETE /instances/{uuid}")
    api.send(ADMIN, "DELETE /auth/namespaces/shop")
    story = api.story("web")
    assert {("shop/ann", "instance created"), ("shop/bob", "snapshot downloaded")} <= set(story)
    execute(
        site.db,
        "INSERT INTO events (object_type, object_id, at, message, payload) VALUES ('node', 'n1', {now}, 'm', '{{}}')",
    )

    for days in (91, 308):  # the first sweep only announces the removal of instances
        pass_days(site, days)

    assert rows(site.db, "SELECT uuid FROM instances") == []
    assert api.story("n1", acts="false", message="m") == []
    assert [api.story(name) for name in ("web", "shop/web", "www", uuid)] == 4 * [story]
    assert api.story("lab/web") == []
    assert {entry["instance_name"] for entry in api.entries(object_id="web")} == {"shop/www"}
    of_snapshot = [message for _, message in api.story("shop/first", object_type="snapshot")]
    assert of_snapshot == [
        *("instance snapshot requested", "instance snapshot taken"),
        *("snapshot downloaded", "snapshot deleted"),
    ]
    assert api.story("lab/first") == []

    pass_days(site, 2)

    assert api.entries() == []
    assert rows(site.db, "SELECT name FROM former_names") == []


def test_each_download_has_one_entry_whatever_its_ranges(site: Outage, api: Api) -> None:
    def read_ranges(caller: Caller) -> None:
        for offset in range(3):
            api.send(caller, f"GET /snapshots/first/files/{file['id']}?offset={offset}&count=1")

    api.saved_guest()
    for _ in range(2):
        (file,) = api.send(ANN, "GET /snapshots/first/files")["chain"]
        read_ranges(ANN)
    read_ranges(BOB)
    execute(site.db, "UPDATE events SET at = at - 3601000000")
    read_ranges(BOB)

    readers = [by for by, _ in api.story("web", message="snapshot downloaded")]
    assert readers == ["shop/ann", "shop/ann", "shop/bob", "shop/bob"]


def test_a_copy_of_its_disk_in_another_instance_is_on_the_timeline_of_a_guest(api: Api) -> None:
    uuid = api.saved_guest()
    copy = api.send(BOB, "POST /instances", {"cpus": 1, "memory_mb": 512, "snapshot": "first", "stopped": True})["uuid"]
    api.send(ADMIN, f"POST /instances/{copy}/restore", {"snapshot": "first"})
    api.send(ANN, f"POST /instances/{uuid}/stop")
    api.send(ANN, f"POST /instances/{uuid}/restore", {"snapshot": "first"})

    assert [by for by, _ in api.story("web", message="snapshot copied*")] == ["shop/bob", ADMIN.by]


def test_creates_of_each_kind_name_their_author(site: Outage, api: Api) -> None:
    site.schedule("cordoned", "n2", "n3", "n4")
    source = api.send(ANN, "POST /instances", {**SMALL, "name": "web"})["uuid"]
    api.send(BOB, f"POST /instances/{source}/fork", {"name": "fork"})
    api.send(BOB, "POST /instances/batch", {"instance": {**SMALL, "name": "member"}, "count": 2})
    site.limit("n1", 4)
    assert api.client.post("/instances", json={**SMALL, "name": "refused"}).status_code == 507
    api.send(BOB, "POST /instances", {**SMALL, "name": "waiting", "wait_for_capacity_seconds": 600})
    site.schedule("enabled", "n2")
    WaitQueue(site.context).advance()
    site.work()

    creators = {one["name"]: one["created_by"] for one in api.send(ANN, "GET /instances")["items"]}
    assert creators == {"web": ANN.by} | dict.fromkeys(("fork", "member-1", "member-2", "waiting"), BOB.by)
    assert api.story("refused", object_type="instance") == [(BOB.by, "instance create refused")]
    messages = ("instance waits for capacity", "instance placed", "instance created")
    assert api.story("waiting") == [(BOB.by, message) for message in messages]


def test_the_moves_of_a_drain_and_its_end_name_who_began_it(site: Outage, api: Api) -> None:
    (uuid,) = site.fill(1)

    site.run(drain.start(site.context, drain.preview(site.context, "n1"), by=ADMIN.by))

    assert api.story(uuid) == [(ADMIN.by, "instance migrate requested"), (ADMIN.by, "instance migrated")]
    assert (ADMIN.by, "task ended") in api.story("n1")


def test_dates_select_whole_days_in_their_zone(site: Outage, api: Api) -> None:
    api.send(ADMIN, "POST /nodes/n1/cordon")
    execute(site.db, "UPDATE events SET at = 1799019000000000")  # 2027-01-03 23:30 UTC

    def is_found(**period: str) -> bool:
        return bool(api.story("n1", **period))

    assert is_found(since="2027-01-03", until="2027-01-03")
    assert is_found(since="2027-01-04+01:00", until="2027-01-03 23:30Z")
    assert not is_found(since="2027-01-04")
    assert not is_found(until="2027-01-03+01:00")
    assert not is_found(since="2027-01-03T18:30:01-05:00")
    for invalid in ("yesterday", "2027-02-30", "2027-01-03T25:00", "20270103", "2027-01-03 10:00 CET"):
        assert "is not a date" in api.client.get("/admin/events", params={"since": invalid}).json()["detail"]


def test_csv_has_the_sentences_and_no_formula(api: Api) -> None:
    api.saved_guest()
    entries = [entry | {"by": "=1+1"} for entry in api.entries(object_id="web", message="instance snapshot taken")]

    with redirect_stdout(io.StringIO()) as printed:
        print_audit(Output(OutputFormat.CSV), entries, 10)

    (row,) = csv.DictReader(io.StringIO(printed.getvalue()))
    assert (row["by"], row["instance_name"], row["sentence"]) == ("'=1+1", "shop/web", entries[0]["sentence"])
