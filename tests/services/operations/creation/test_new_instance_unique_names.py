"""Unique names, in each way in which an instance gets a name."""

from contextlib import suppress
from dataclasses import replace

import pytest

from fleet.ledger import plan_rows, updates
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instance_queries import instance_names
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import NameTaken
from fleet.model.instances.instance_group import GroupRequest
from fleet.model.request import InstanceRequest
from fleet.services.access.authentication import Caller
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.audit.adopt import adopt
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.create_group import create_group, preview_group
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.tasks import make_room
from tests.support.api.api_client import client_for
from tests.support.databases.row_locks import Other
from tests.support.ledger.fleet_setup import NAMESPACE, assert_exact, give_name, rows
from tests.support.rigs.attempts import finish_operations
from tests.support.services.placement_setup import context, create, created, node, overtaken, process
from tests.support.services.takeover_setup import MAIL, OLD, Site
from tests.support.services.update_setup import update

TAKEN = "web-1"
SIZE = {"cpus": 1, "memory_mb": 64}
REQUEST = InstanceRequest(name=TAKEN, **SIZE)
GROUP = GroupRequest.model_validate({"instance": {"name": "web", **SIZE}, "count": 2})
FOREIGN = Domain(
    uuid="11111111-2222-4333-8444-555555555555",
    name=TAKEN,
    state=DomainState.RUNNING,
    vcpus=1,
    memory_mb=64,
    disk_gb=1,
    owned=False,
)


def names(db):
    return sorted(row["name"] for row in rows(db, "SELECT name FROM instances WHERE state <> 'deleted'"))


@pytest.fixture
def site(db, tmp_path):
    return Site(db, tmp_path)


@pytest.fixture
def source(site):
    uuid = created(site.ctx, name="source", disk_gb=1).uuid
    finish_operations(site.db, site.worker, uuid)
    return instances.get(site.db, uuid)


WAYS = {
    "create": lambda ctx, _: create_instance(ctx, NAMESPACE, REQUEST, by=FLEET),
    "external": lambda ctx, _: create(ctx, name=TAKEN, external=True),
    "pending": lambda ctx, _: create(ctx, name=TAKEN, cpus=1000, wait_for_capacity_seconds=60),
    "make room": lambda ctx, _: make_room.create(ctx, NAMESPACE, REQUEST, by=FLEET),
    "group": lambda ctx, _: create_group(ctx, NAMESPACE, GROUP, by=FLEET),
    "fork": lambda ctx, source: fork(ctx, source.uuid, fork_request(source, TAKEN), by=FLEET),
}
DRY_RUNS = {
    "create": lambda ctx: explain(ctx, NAMESPACE, InstanceRequest(name=TAKEN, unique_name=True, **SIZE)),
    "group": lambda ctx: preview_group(ctx, NAMESPACE, GROUP),
    "rename": lambda ctx: update(ctx, OLD, name=TAKEN, dry_run=True),
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_late", [False, True], ids=["before", "after the decision"])
def test_new_instance_does_not_get_a_taken_name(site, source, way, is_late):
    def take_name():
        created(site.ctx, name=TAKEN)

    ctx = site.ctx
    if is_late:
        ctx = overtaken(ctx, take_name)
    else:
        take_name()

    with pytest.raises(NameTaken):
        WAYS[way](ctx, source)

    assert names(site.db) == ["mail", "source", TAKEN]
    assert_exact(site.db)


@pytest.mark.parametrize("way", DRY_RUNS)
def test_dry_run_foresees_the_refusal(site, way):
    created(site.ctx, name=TAKEN)

    with pytest.raises(NameTaken):
        DRY_RUNS[way](site.ctx)


def test_question_without_a_name_is_answered(site):
    created(site.ctx, name="instance")

    assert "already has" not in str(explain(site.ctx, NAMESPACE, InstanceRequest(**SIZE)).warnings)


def test_question_about_a_successor_is_answered_with_a_warning(site):
    holder = created(site.ctx, name=TAKEN)

    explanation = explain(site.ctx, NAMESPACE, REQUEST)

    assert not explanation.decision.refused
    assert holder.uuid in explanation.warnings[0]


def test_creates_without_a_name_get_one_each(site):
    nameless = [WaitingCreate(NAMESPACE, InstanceRequest(**SIZE), by=FLEET)] * 2
    made = [created(site.ctx), *create_batch(site.ctx, nameless)]
    created(site.ctx, name="instance")

    given = [f"instance-{one.uuid.replace('-', '')[:12]}" for one in made]
    assert names(site.db) == sorted(["instance", "mail", *given])


def test_batch_admits_a_name_once_in_each_namespace(site):
    namespaces.ensure(site.db, "other")
    creates = [WaitingCreate(namespace, REQUEST, by=FLEET) for namespace in (NAMESPACE, "other", NAMESPACE)]

    first, of_other, second = create_batch(site.ctx, creates)

    assert [type(first), type(of_other)] == [Created, Created]
    with pytest.raises(NameTaken):
        second()


def test_shakenfist_create_is_refused_too(site):
    created(site.ctx, name=TAKEN)
    client = client_for(site.ctx, lambda: Caller(namespace=NAMESPACE, key="test"))

    response = client.post("/sf/instances", json={"name": TAKEN, "cpus": 1, "memory": 64, "disk": [{"size": 1}]})

    assert (response.status_code, TAKEN in response.text) == (409, True), response.text


@pytest.mark.parametrize("is_overlapping", [False, True])
def test_retry_with_its_key_gets_the_first_answer(site, is_overlapping):
    key = RetryKey(namespace=NAMESPACE, key="key", digest="digest")
    answers = []

    def send(ctx=site.ctx):
        answers.append(create_instance(ctx, NAMESPACE, REQUEST, key, by=FLEET).uuid)

    if is_overlapping:
        send(overtaken(site.ctx, send))
    else:
        send()
        send()

    assert answers == [instance_names.holder(site.db, NAMESPACE, TAKEN)] * 2


def test_name_is_free_when_the_delete_has_ended(site, source):
    delete_instance(site.ctx, source.uuid, None, by=FLEET)
    with pytest.raises(NameTaken, match="until its delete has ended"):
        update(site.ctx, OLD, name=source.name)

    finish_operations(site.db, site.worker, source.uuid)

    assert update(site.ctx, OLD, name=source.name).changed == ["name"]


def test_adoption_is_refused_before_the_domain_is_marked(site):
    created(site.ctx, name=TAKEN)
    site.driver.put(FOREIGN)

    with pytest.raises(NameTaken, match="--name NAME"):
        adopt(site.ctx, "a", TAKEN, namespace=NAMESPACE, by=FLEET)

    assert [domain.owned for domain in site.driver.domains() if domain.uuid == FOREIGN.uuid] == [False]


def test_adoption_that_loses_its_name_meanwhile_can_be_repeated_with_another(site):
    site.driver.put(FOREIGN)

    def ask(node_id, question):
        if question.get("adopt"):
            created(site.ctx, name=TAKEN)
        return site.ctx.ask(node_id, question)

    with pytest.raises(NameTaken):
        adopt(replace(site.ctx, ask=ask), "a", TAKEN, namespace=NAMESPACE, by=FLEET)
    adopt(site.ctx, "a", FOREIGN.uuid, name="old", namespace=NAMESPACE, by=FLEET)

    assert names(site.db) == ["mail", "old", TAKEN]


def test_successor_of_an_adopted_guest_gets_its_name(site):
    client = client_for(site.ctx, lambda: Caller(namespace="system", key="test"))
    body = {"instance": MAIL, "last_start": site.takeover().last_start, "dry_run": True}

    assert client.post(f"/instances/{OLD}/takeover", json=body).status_code == 200
    site.replaced()
    assert names(site.db) == ["mail", "mail-adopted"]


def test_rebuild_of_the_ledger_leaves_no_guest_out_for_its_name(site):
    site.driver.put(replace(FOREIGN, name="mail", owned=True, request={"namespace": NAMESPACE}))

    list(ledger_rebuild.rebuild(site.ctx, domain_audit.audit(site.ctx), "test", dry_run=False))

    assert names(site.db) == ["mail", "mail"]


def test_twins_from_before_stay_usable(db):
    ctx = context(db)
    node(db, ctx, "a")
    first = created(ctx, name=TAKEN).uuid
    second = created(ctx).uuid
    give_name(db, second, TAKEN)

    assert update(ctx, first, name=TAKEN, tags={"a": "b"}).changed == ["tags"]
    assert update(ctx, second, name="web-2").changed == ["name"]
    with pytest.raises(NameTaken):
        update(ctx, second, name=TAKEN)


WRITERS = {
    "create": lambda ctx, _, node_name: create(ctx, name=TAKEN, placement={"node": node_name}),
    "rename": lambda ctx, uuid, _: update(ctx, uuid, name=TAKEN),
}
LAST_STEPS = {"create": (instance_names, "require_unique"), "rename": (updates, "_write")}  # before the commit


@pytest.mark.slow
@pytest.mark.parametrize("first", WRITERS)
@pytest.mark.parametrize("second", WRITERS)
@pytest.mark.parametrize("is_locked", [True, False], ids=["locked", "control without the lock"])
def test_second_writer_does_not_get_an_uncommitted_name(
    maria, mariadb_ledger_url, monkeypatch, first, second, is_locked
):
    ctx = context(maria)
    for name in "ab":
        node(maria, ctx, name)
    old = {name: created(ctx, name=f"on-{name}", placement={"node": name}).uuid for name in "ab"}
    if not is_locked:
        monkeypatch.setattr(namespaces, "TOUCH", namespaces.HOLD)
        monkeypatch.setattr(plan_rows, "_lock_owners", lambda *_: {})
    last_step = getattr(*LAST_STEPS[first])
    rivals = []

    def write_second(db):
        with suppress(NameTaken):
            WRITERS[second](process(db), old["b"], "b")

    def let_second_run(*arguments):
        monkeypatch.setattr(*LAST_STEPS[first], last_step)
        last_step(*arguments)
        rivals.append(Other(mariadb_ledger_url, write_second))
        rivals[0].stands(maria)

    monkeypatch.setattr(*LAST_STEPS[first], let_second_run)
    WRITERS[first](ctx, old["a"], "a")
    rivals[0].result()

    assert names(maria).count(TAKEN) == (1 if is_locked else 2)
