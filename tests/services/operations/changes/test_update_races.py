"""An update keeps its locks from its check until its commit. Each test pauses one just before it writes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

import pytest

from fleet.ledger import updates
from fleet.model.errors import ConstraintsBroken
from tests.servers import wait_until
from tests.support.ledger.fleet_setup import rows
from tests.support.services.placement_setup import context, create, created, node, refused
from tests.support.services.update_setup import on, rule, update

pytestmark = pytest.mark.slow
SECONDS_MAX = 60
WAITING = (
    "SELECT 1 FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE '%FOR UPDATE' AND time_ms > 100"
)


@pytest.fixture
def ctx(maria):
    ctx = context(maria)
    for name in "abc":
        node(maria, ctx, name, {"rack": "1"})
    return ctx


@pytest.fixture
def paused(ctx, monkeypatch):
    @contextmanager
    def pause(uuid, **body):
        checked = threading.Event()
        resume = threading.Event()
        write = updates._write

        def write_later(conn, result, by):
            if result.after.uuid == uuid:
                checked.set()
                assert resume.wait(SECONDS_MAX)
            write(conn, result, by)

        monkeypatch.setattr(updates, "_write", write_later)
        with ThreadPoolExecutor(1) as pool:
            updating = pool.submit(update, ctx, uuid, **body)
            assert checked.wait(SECONDS_MAX)
            try:
                yield
            finally:
                resume.set()
        assert updating.result().changed

    return pause


@pytest.mark.parametrize(("name", "reach"), [("a", {}), ("b", {"within": "rack"})])
def test_no_create_passes_a_tag_that_is_being_added(ctx, paused, name, reach):
    apart = {"placement_rules": [rule("has_not", "db", **reach)], **on(name)}

    with paused(created(ctx, on("a")).uuid, tags={"role": "db"}):
        assert refused(create(ctx, apart)).code == "placement_busy"

    assert refused(create(ctx, apart)).code != "placement_busy"


def assert_second_is_refused(ctx, first_update, uuid, **body):
    with ThreadPoolExecutor(1) as pool:
        with first_update:
            second = pool.submit(update, ctx, uuid, **body)
            wait_until(lambda: second.done() or rows(ctx.database, WAITING), seconds=SECONDS_MAX, what="a lock wait")

        with pytest.raises(ConstraintsBroken):
            second.result()


def test_two_updates_on_different_nodes_do_not_both_remove_a_required_tag(ctx, paused):
    first, second = (created(ctx, on(name), tags={"role": "db"}).uuid for name in "ab")
    created(ctx, on("c"), placement_rules=[rule("has", "db", within="rack")])

    assert_second_is_refused(ctx, paused(first, tags=None), second, tags=None)


def test_no_tag_passes_a_rule_that_is_being_added(ctx, paused):
    watcher, other = (created(ctx, on(name)).uuid for name in "ab")
    apart = [rule("has_not", "db", within="rack")]

    assert_second_is_refused(ctx, paused(watcher, placement_rules=apart), other, tags={"role": "db"})


def test_update_is_busy_while_a_node_of_its_group_stays_locked(ctx, paused):
    first, second = (created(ctx, on(name)).uuid for name in "ab")
    impatient = replace(ctx, sleep=lambda _seconds: None)

    with paused(first, name="other"):
        refusal = refused(update(impatient, second, placement_rules=[rule("has_not", "db", within="rack")]))

    assert refusal.code == "placement_busy"
