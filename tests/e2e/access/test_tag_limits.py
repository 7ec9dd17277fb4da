"""For a key with a tag, no other guest exists. The walk takes every route that the table of permissions opens to it."""

import re
from contextlib import closing
from dataclasses import replace
from itertools import product
from uuid import uuid4

import pytest
from fastapi.dependencies.utils import get_flat_params
from fastapi.params import Query
from fastapi.routing import APIRoute

from fleet.api.access import access_to
from fleet.api.shakenfist import routes as shakenfist
from fleet.ledger.records import reached
from fleet.model.access.permissions import Permission
from fleet.model.access.rights import Rights
from fleet.model.errors import Forbidden, WorkerSilent
from fleet.services.access.caller import Caller
from tests.servers import RedisServer, fresh_database
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.ledger.grant_setup import grant
from tests.support.rigs import tagged_site
from tests.support.rigs.disk_snapshots import set_limit
from tests.support.rigs.sites import Outage
from tests.support.rigs.tagged_site import HIDDEN_ADDRESS, ISO, MARK, SNAPSHOT_NAME, TAG, USED_KEY
from tests.support.services.sign_in_site import HERE, sign_in_site

pytestmark = pytest.mark.system

OPERATOR = Rights.parse("operator", TAG)
BODIES = {"PUT /instances/{uuid}/cdroms/{drive}": {"image": ISO}, "POST /instances/{uuid}/keys": {"text": "a"}}
# A new parameter of an open route fails the walk until it has values here. `_queries` adds those that name a guest.
QUERIES = {
    "limit": [2],
    "cursor": [],  # the walk follows each
    "state": ["deleted", "failed"],
    "node": ["n1"],
    "namespace": ["shop", "system", "other"],
    "name": [f"{MARK}-db"],
    "search": [MARK, "web-1", HIDDEN_ADDRESS, "other/"],
    "tag": ["role", "loud", "role=db", f"team={MARK}"],
    "stages": [False],
    "message": ["instance fork*", "constraint*"],
    "level": ["warning"],
    "newest_first": [False],
    "since_seconds": [],
    "until_seconds": [],
    "since": [],
    "until": [],
    "offset": [],
    "head": [],
}


def _no_worker(_node, _question):
    raise WorkerSilent("no worker runs in this test")


@pytest.fixture(scope="module", params=[("mariadb", "shop"), ("sqlite", "system")], ids="-".join)
def site(request, tmp_path_factory, mariadb):
    database, namespace = request.param
    folder = tmp_path_factory.mktemp("tags")
    with fresh_database(mariadb) as mariadb_url, RedisServer() as redis:
        url = mariadb_url if database == "mariadb" else f"sqlite:///{folder}/ledger.db"
        with closing(Outage(folder, url, redis.url(), node_count=4)) as rig:
            rig.elect()
            rig.context = replace(rig.context, ask=_no_worker)
            yield tagged_site.build(rig, client_for(rig.context), namespace)


@pytest.fixture(scope="module")
def caller(site):
    return Caller(namespace=site.namespace, key="contractor", rights=OPERATOR)


@pytest.fixture(scope="module")
def client(site, caller):
    with client_for(site.rig.context, lambda: caller) as tagged:
        yield tagged


@pytest.fixture(scope="module")
def routes(client, caller):
    """The routes that are open to the caller, by method and path."""
    found = {}
    for route in (*client.app.routes, *shakenfist.router.routes):
        permission = access_to(route.endpoint).permission
        if isinstance(route, APIRoute) and permission is not Permission.PUBLIC and caller.may(permission):
            found |= {f"{method} {route.path}": route for method in route.methods}
    return found


def _references(site, path, guests):
    """Return the uuids that the path can name, with the name of each if it has one."""
    if "{snapshot}" in path:
        return site.ids_in("disk_snapshots", guests)
    if "{uuid}" in path:
        return site.ids_in("operations", guests) if path.startswith("/operations") else list(guests.values())
    return [""]


def _send(client, route, reference="", **query):
    method, path = route.split()
    url = path.format(uuid=reference, snapshot=reference, drive=1, name=ISO)
    return client.request(method, url, params=query, json=BODIES.get(route))


def _queries(site, route):
    guests = [site.shown["web-1"], site.shown["web-successor"], site.hidden[f"{MARK}-successor"]]
    values = QUERIES | {"uuid": guests, "instance": [*guests, "web-gone", f"{MARK}-gone", f"{MARK}-db"]}
    values["search"] = [*values["search"], site.hidden[f"{MARK}-db"][:8]]
    yield {}
    for parameter in get_flat_params(route.dependant):
        if isinstance(parameter.field_info, Query):
            yield from ({parameter.alias: value} for value in values[parameter.alias])


def _read_everything(site, client, routes):
    """Return each answer, by its request."""
    answers = {}
    for name, route in routes.items():
        if not name.startswith("GET "):
            continue
        references = _references(site, route.path, site.shown)
        if route.path.endswith("/instances/{uuid}"):
            references += [f"{name}{typo}" for name in site.hidden for typo in ("", "x")]
        requests = [*product(references[:1], _queries(site, route)), *product(references[1:], [{}])]
        for reference, query in requests:
            response = _send(client, name, reference, **query)
            answers[name, reference, str(query)] = response
            while response.is_success and "next_cursor" in response.json() and response.json()["next_cursor"]:
                cursor = response.json()["next_cursor"]
                response = _send(client, name, reference, **query, cursor=cursor)
                answers[name, reference, f"{query} {cursor}"] = response
    return answers


def _names(client, path, field="name", **query):
    return sorted(item[field] for item in client.get(path, params={"limit": 1000, **query}).json()["items"])


@pytest.fixture(params=[(100, 100), (0, 100), (0, 0)], ids=["few", "some", "many"])
def _each_search(request, monkeypatch):
    few, some = request.param
    monkeypatch.setattr(reached, "FEW", dict.fromkeys(reached.FEW, few))
    monkeypatch.setattr(reached, "SOME", some)


@pytest.mark.usefixtures("_each_search")
def test_lists_have_all_that_has_the_tag(site, client):
    living = sorted(site.shown.keys() - {"web-gone"})

    assert _names(client, "/instances") == living
    assert _names(client, "/instances", state="deleted") == ["web-gone"]
    assert _names(client, "/snapshots") == ["own-copy", "web-gone-last"]
    assert _names(client, "/operations", "uuid") == sorted(site.ids_in("operations", site.shown))
    assert _names(client, "/operations", "instance_uuid", state="failed") == [site.shown["web-failing"]]
    assert _names(client, "/snapshot-coverage") == [name for name in living if name != "web-waiting"]
    assert sorted(instance["name"] for instance in client.get("/sf/instances").json()) == living
    assert "web-1" in [guest["name"] for guest in client.get("/top", params={"limit": 100}).json()["busiest"]]


@pytest.mark.usefixtures("_each_search")
def test_newer_snapshots_of_that_tag_in_another_namespace_shorten_no_page(client):
    first = client.get("/snapshots", params={"limit": 1}).json()
    second = client.get("/snapshots", params={"limit": 1, "cursor": first["next_cursor"]}).json()

    assert [snapshot["name"] for snapshot in (*first["items"], *second["items"])] == ["web-gone-last", "own-copy"]


@pytest.mark.usefixtures("_each_search")
@pytest.mark.parametrize(("finished_at", "listed"), [("NULL", ["own-copy"]), ("1", [])], ids=["running", "ended"])
def test_unfinished_snapshot_is_listed_only_while_its_operation_runs(site, client, finished_at, listed):
    [own] = rows(site.rig.db, "SELECT uuid, operation_uuid FROM disk_snapshots WHERE name = 'own-copy'")
    [operation] = rows(site.rig.db, "SELECT finished_at FROM operations WHERE uuid = :operation_uuid", **own)

    def store(state, end):
        execute(site.rig.db, "UPDATE disk_snapshots SET state = :state WHERE uuid = :uuid", state=state, **own)
        execute(site.rig.db, f"UPDATE operations SET finished_at = {end} WHERE uuid = :operation_uuid", **own)

    store("creating", finished_at)
    try:
        assert _names(client, "/snapshots") == [*listed, "web-gone-last"]
    finally:
        store("ready", operation["finished_at"])


def test_person_whose_grant_has_the_tag_sees_only_its_guests(site):
    with sign_in_site(site.rig.db) as signing_in:
        grant(site.rig.db, site.namespace, "operator", TAG, subject="ann")
        person = signing_in.auth.verify(signing_in.token(signing_in.secret_of("ann")), HERE)
    client = client_for(site.rig.context, lambda: person)

    assert _names(client, "/instances") == sorted(site.shown.keys() - {"web-gone"})
    assert _names(client, "/snapshots") == ["own-copy", "web-gone-last"]
    assert client.get(f"/instances/{site.hidden[f'{MARK}-db']}").status_code == 404


def test_tag_without_a_value_takes_each_value(site, caller):
    client = client_for(site.rig.context, lambda: replace(caller, rights=Rights.parse("viewer", "role")))

    assert set(_names(client, "/instances")) - set(site.shown) == {f"{MARK}-db", f"{MARK}-loud"}


def test_conditions_are_those_of_its_guests(site, client):
    failing = site.shown["web-failing"]

    conditions = client.get("/attention").json()["conditions"]

    assert sorted((condition["kind"], condition["object"]) for condition in conditions) == [
        ("guest_halted", failing),
        ("node_of_guest_missing", site.shown["web-stranded"]),
        ("operation_failed", failing),
        ("snapshot_overdue", failing),
    ]


def test_timeline_keeps_the_guests_own_story(site, client):
    def sentences(name):
        return _names(client, f"/instances/{name}/events", "sentence")

    assert "The snapshot own-copy was requested" in sentences("web-1")
    assert "The disks were replaced with the snapshot" in sentences("web-restored")
    assert not [sentence for sentence in sentences("web-1") if "fork" in sentence or "rule" in sentence]


def test_hidden_object_answers_like_one_that_never_existed(site, client, routes):
    absent = str(uuid4())
    for name, route in routes.items():
        hidden = _references(site, route.path, site.hidden)
        if hidden == [""]:
            continue
        pairs = [(uuid, absent) for uuid in hidden] + [(hidden[0][:8], absent[:8])]
        if "{snapshot}" in name:
            pairs.append((SNAPSHOT_NAME, "absent-copy"))
        elif "/instances/" in name:
            pairs += [(f"{MARK}-{suffix}", f"absent-{suffix}") for suffix in ("db", "gone", "dbb")]
        for reference, never in pairs:
            response = _send(client, name, reference)
            expected = _send(client, name, never)
            assert (response.status_code, response.json()) == (404, expected.json()), (name, reference)


def test_route_that_asks_for_the_whole_namespace_is_closed(caller):
    with pytest.raises(Forbidden, match="is limited to the tag role=web"):
        _ = caller.scope


def test_refusal_of_a_snapshot_hides_the_use_of_the_namespace(site, client):
    set_limit(site.rig, "0")
    try:
        of_owner = site.admin.post(f"/instances/{site.shown['web-1']}/snapshots").json()
        refusal = client.post("/instances/web-1/snapshots").json()
    finally:
        set_limit(site.rig, "1000")

    assert "use 0.00" in of_owner["detail"]
    assert (refusal["state"], "used_bytes" in refusal) == ("snapshot_limit", False)
    assert f"namespace {site.namespace} use too much, but" in refusal["detail"]


def test_no_answer_has_a_trace_or_changes_when_the_hidden_guests_vanish(site, client, routes):
    """It changes the site, and so comes last."""
    traces = re.compile("|".join(map(re.escape, site.traces())) + r"|, used \d")
    web = site.shown["web-1"]
    changes = {name: _send(client, name, web) for name in routes if not name.startswith("GET ") and "/sf/" not in name}
    site.rig.work()
    named = client.post(f"/instances/{web}/snapshots", json={"name": "taken"}, headers={"Idempotency-Key": USED_KEY})
    site.store_summaries()

    before = _read_everything(site, client, routes)
    site.erase_hidden()
    after = _read_everything(site, client, routes)

    assert named.status_code == 202
    assert {response.status_code for response in changes.values()} <= {200, 202, 409}
    assert {name for name, response in before.items() if response.status_code in {403, 500}} == set()
    for request, response in (changes | before).items():
        assert not traces.search(response.text), (request, response.text)
    assert {request: response.text for request, response in before.items()} == {
        request: response.text for request, response in after.items()
    }
