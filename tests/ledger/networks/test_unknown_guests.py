"""A ledger that may lack guests hands out no address."""

from dataclasses import replace

import pytest

from fleet.ledger.checks import observed_domains
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import Conflict
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.audit.domain_differences import differences
from tests.support.ledger.network_setup import PROD, THREE, address_of, define, host
from tests.support.services.placement_setup import context, create, created

UNKNOWN = Domain(
    uuid="8d1c7b1e-0000-4000-8000-000000000001",
    name="found",
    state=DomainState.RUNNING,
    owned=True,
    vcpus=1,
    memory_mb=64,
    disk_gb=1,
    request={"networks": ["lan"], "interfaces": {"lan": {"automatic": {"addresses": ["192.0.2.10/24"]}}}},
)


@pytest.mark.parametrize("loss", ["restored backup", "empty ledger"])
def test_no_address_is_given_until_each_node_of_the_network_has_answered_a_rebuild(db, loss):
    ctx = context(db)
    host(ctx, "a", "lan")
    (node,) = observed_domains.nodes(db)
    host(ctx, "elsewhere", "dmz")
    if loss == "empty ledger":
        observed_domains.report(db, node.node_id, {UNKNOWN.uuid: "no_charge"})
    define(ctx, **THREE)
    if loss == "restored backup":
        discard_open_work(db, "admin")
    silent = domain_audit.Audit([], {"a": "no answer"})
    answered = domain_audit.Audit(differences(db, node, lambda: [UNKNOWN]), {"elsewhere": "no answer"})

    for audit, dry_run in ((answered, True), (silent, False), (answered, False)):
        with pytest.raises(Conflict, match="rebuild-ledger"):
            create(ctx, PROD)
        list(ledger_rebuild.rebuild(ctx, audit, "admin", dry_run=dry_run))

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.11"


def test_rebuild_holds_the_address_of_a_join_after_the_backup(db, monkeypatch):
    ctx = context(db)
    host(ctx, "a", "dmz", "lan")
    define(ctx, **THREE)
    known = created(ctx)
    discard_open_work(db, "admin")
    joined = replace(UNKNOWN, uuid=known.uuid, revision=5)
    monkeypatch.setattr(domain_audit, "ask_whole_domains", lambda *_: [joined])

    list(ledger_rebuild.rebuild(ctx, domain_audit.audit(ctx, "a"), "admin", dry_run=False))

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.11"


def test_skipped_guest_from_before_the_range_keeps_it_waiting(db):
    ctx = context(db)
    host(ctx, "a", "lan")
    host(ctx, "b", "lan")
    define(ctx, **THREE)
    older = replace(
        UNKNOWN, request={"networks": ["lan"], "fixed_addresses": {"lan": {"addresses": ["192.0.2.10/24"]}}}
    )
    on_both = [found for node in observed_domains.nodes(db) for found in differences(db, node, lambda: [older])]

    list(ledger_rebuild.rebuild(ctx, domain_audit.Audit(on_both, {}), "admin", dry_run=False))

    with pytest.raises(Conflict, match="rebuild-ledger"):
        create(ctx, PROD)
