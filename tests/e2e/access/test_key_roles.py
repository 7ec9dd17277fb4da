"""Roles, tags and makers of keys, through the API and the command line."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fleet.api.routers import namespaces
from tests.support.api.api_client import admin_on_sqlite
from tests.support.api.served import As

KEYS = "/auth/namespaces/shop/keys"
CHOSEN = "a chosen secret of enough length"


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[As]:
    monkeypatch.setattr(namespaces, "REVOCATION_SECONDS", 0)
    with admin_on_sqlite(tmp_path) as caller:
        caller.post("/auth/namespaces", {"name": "shop"}).raise_for_status()
        yield caller


def holder(maker: As, name: str, **rights: Any) -> As:
    key = maker.post(KEYS, {"name": name, **rights}).raise_for_status().json()["key"]
    return As.with_token(maker.client, maker.post("/auth", {"namespace": "shop", "key": key}).json()["token"])


def listed(caller: As) -> dict[str, tuple[str, str | None, bool]]:
    return {key["name"]: (key["role"], key["tag"], key["read_only"]) for key in caller.get(KEYS).json()["items"]}


def test_rights_are_stored_and_kept_by_a_rotation(local: As) -> None:
    bodies = {
        "default": {},
        "writer": {"read_only": False},
        "reader": {"read_only": True},
        "wall": {"read_only": True, "role": "viewer", "tag": "web"},
        "contractor": {"role": "operator", "tag": "role=web"},
    }
    for name, body in bodies.items():
        local.post(KEYS, {"name": name, **body}).raise_for_status()
    local.post(f"{KEYS}/contractor/rotate", {}).raise_for_status()
    local.post(f"/sf{KEYS}", {"key_name": "sf", "key": CHOSEN, "role": "operator", "tag": "db"}).raise_for_status()
    local.put(f"/sf{KEYS}", {"key_name": "sf", "key": CHOSEN.upper()}).raise_for_status()

    assert listed(local) == {
        "default": ("owner", None, False),
        "writer": ("owner", None, False),
        "reader": ("viewer", None, True),
        "wall": ("viewer", "web", True),
        "contractor": ("operator", "role=web", False),
        "sf": ("operator", "db", False),
    }


def test_invalid_rights_make_no_key(local: As) -> None:
    for body, field in [
        ({"role": "admin"}, "role"),
        ({"role": None}, "role"),
        ({"tag": "role=web"}, "tag"),
        ({"role": "operator", "tag": ""}, "tag"),
        ({"role": "operator", "read_only": True}, "read_only"),
        ({"role": "viewer", "read_only": False}, "read_only"),
    ]:
        refused = local.post(KEYS, {"name": "k", **body})
        assert (refused.status_code, [error["field"] for error in refused.json()["errors"]]) == (400, [field]), body
    assert local.post(f"/sf{KEYS}", {"key_name": "k", "key": CHOSEN, "tag": "web"}).status_code == 400
    assert listed(local) == {}


@pytest.mark.parametrize("rights", [{"role": "viewer"}, {"role": "operator"}, {"role": "operator", "tag": "web"}])
def test_no_key_gets_more_rights_than_its_maker(local: As, rights: dict[str, str]) -> None:
    holder(local, "owner")
    lesser = holder(local, "lesser", **rights)

    answers = [
        lesser.post(KEYS, {"name": "more"}),
        lesser.post(f"{KEYS}/owner/rotate", {}),
        lesser.post(f"/sf{KEYS}", {"key_name": "more", "key": CHOSEN}),
        lesser.put(f"/sf{KEYS}", {"key_name": "owner", "key": CHOSEN}),
    ]

    assert [answer.status_code for answer in answers] == [403] * 4


def test_delete_answers_204_unless_a_report_is_wanted(local: As) -> None:
    job = holder(holder(local, "leaver"), "job")
    last = holder(holder(job, "middle"), "last")

    preview = job.delete(f"{KEYS}/middle?dry_run=true")
    assert preview.status_code == 203
    assert preview.json()["warnings"] == [
        "the key shop/last, made by shop/middle, keeps working; to end it: fleet key delete shop last"
    ]
    assert local.delete(f"{KEYS}/leaver?dry_run=true&with_descendants=true").status_code == 203
    assert local.delete(f"{KEYS}/middle").status_code == 204
    assert last.get(KEYS).status_code == 200

    report = local.delete(f"{KEYS}/leaver?report=true&with_descendants=true")

    assert report.status_code == 200
    assert [(key["name"], key["made_by"]) for key in report.json()["descendants"]] == [
        ("job", "shop/leaver"),
        ("last", "shop/middle"),
    ]
    assert (job.get(KEYS).status_code, last.get(KEYS).status_code, listed(local)) == (401, 401, {})


def test_command_line_gives_a_contractor_the_web_servers(served, admin, fleet, new_name, tmp_path: Path) -> None:
    shop = new_name("shop")
    fleet("namespace", "create", shop)
    create = ("key", "create", shop, "contractor", "--role", "operator")
    for tags in (("--tag", ""), ("--tag", "role="), ("--tag", "a", "--tag", "b"), ("--read-only",)):
        assert fleet(*create, *tags).code != 0, tags
    assert fleet("--json", "key", "list", shop).json["items"] == []
    served.node(new_name("node"))
    guest = {"namespace": shop, "name": "web", "cpus": 1, "memory_mb": 64, "external": True, "tags": {"role": "web"}}
    admin.post("/instances", guest).raise_for_status()

    made = fleet(*create, "--tag", "role=web", "--bare")
    misspelt = fleet("key", "create", shop, "wall", "--read-only", "--tag", "role=wbe")

    assert (made.out.startswith("contractor."), made.err) == (True, "")
    assert "has the tag 'role=wbe'" in misspelt.err
    assert "contractor operator role=web active system/admin-file" in " ".join(fleet("key", "list", shop).out.split())
    events = admin.get(f"/auth/namespaces/{shop}/events?message=key created").json()["items"]
    assert "The key contractor was created with the role operator for the tag role=web" in str(events)


def test_command_line_names_and_deletes_descendants(served, fleet, new_name, tmp_path: Path) -> None:
    shop = new_name("shop")
    fleet("namespace", "create", shop)
    for name in ("ann", "bob"):
        (tmp_path / name).write_text(fleet("key", "create", shop, name, "--bare").out)
        fleet("--as", shop, "--key-file", name, "key", "create", shop, f"of-{name}")

    assert f"{shop}/of-bob" in fleet("key", "delete", shop, "bob", "--dry-run").err
    assert f"{shop}/of-ann, made by {shop}/ann, keeps working" in fleet("key", "delete", shop, "ann").err
    deleted = fleet("--json", "key", "delete", shop, "bob", "--with-descendants").json

    assert [key["name"] for key in deleted["descendants"]] == ["of-bob"]
    (_, left) = fleet("key", "list", shop).out.splitlines()
    assert left.startswith("of-ann")
    assert f"{shop}/ann (deleted)" in left
