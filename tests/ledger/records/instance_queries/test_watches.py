"""The ledger finds the instances whose constraints refer to a tag."""

from fleet.ledger.capacity import locked_neighbours
from fleet.ledger.capacity.rule_scope import Change
from fleet.ledger.records.instance_queries import watches
from fleet.model.scheduling.neighbour_rules import Break
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.services import placement_setup
from tests.support.services.placement_setup import created

NOISY = {"role": "noisy"}
APART = {"resource": "virtual_machine", "operator": "has_not", "tags": NOISY}
WATCHERS = {
    "rule": {"placement_rules": [{**APART, "within": "rack"}]},
    "affinity": {"affinity": {"require_without_tag": ["role"]}},
    "metadata": {"metadata": {"affinity": {"require_without_tag": ["role=noisy"]}}},
}
OTHERS = {
    "plain": {"tags": {"role": "db"}},
    "prefers": {"affinity": {"prefer_without_tag": ["role"]}},
    "two-tags": {"placement_rules": [{**APART, "tags": {**NOISY, "app": "shop"}}]},
}


def test_watchers_of_a_tag_are_found(db):
    ctx = placement_setup.context(db)
    node_id = placement_setup.node(db, ctx, "a", {"rack": "r1"})
    for name, body in (WATCHERS | OTHERS).items():
        created(ctx, body, name=name)
        if name == "metadata":
            fleet_setup.delete(db, created(ctx, body, name="deleted").uuid)
    assert not watches.tidy(db)
    assert watches.OF_DELETED.scalars(db) == []

    assert {watcher.name for watcher in watches.watchers(db, NAMESPACE, NOISY)} == WATCHERS.keys()
    assert watches.watchers(db, "other", NOISY) == []
    assert watches.withins(db, NAMESPACE, NOISY) == {None, "rack"}
    small = {"size": "s"}
    questions = [([NOISY], {node_id}), ([NOISY], {node_id + 1}), ([small], {node_id})]
    assert watches.Watching(db, NAMESPACE, [small, NOISY]).are_near(questions) == [True, False, False]


def test_rest_of_an_any_of_is_judged_in_its_own_group(db):
    ctx = placement_setup.context(db)
    here = placement_setup.node(db, ctx, "a", {"rack": "r1"})
    placement_setup.node(db, ctx, "b", {"rack": "r1"})
    has_cache = {"resource": "virtual_machine", "operator": "has", "tags": {"role": "cache"}, "within": "rack"}
    watcher = created(ctx, name="db", placement={"node": "a"}, placement_rules=[{"any_of": [APART, has_cache]}])
    change = Change(uuid="new", namespace=NAMESPACE, node_id=here, tags=NOISY, before=None, with_rules=True)

    def breaks():
        return db.unit(lambda conn: locked_neighbours.newly_broken(conn, change, lock=True))

    assert breaks() == [Break(watcher.uuid, "placement_rules[0]", by_arrival=True, name="db")]
    created(ctx, placement={"node": "b"}, tags={"role": "cache"})
    assert breaks() == []
