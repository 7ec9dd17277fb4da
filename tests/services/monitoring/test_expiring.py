"""No certificate, authority or node token expires unannounced."""

import io
import json
import time

import pytest

from fleet.cli import app
from fleet.ledger.nodes import samples
from fleet.ledger.records.access import expiries
from fleet.ledger.records.access.expiries import Issued
from fleet.model.access.actor import FLEET
from fleet.model.access.reach import Reach
from fleet.services.monitoring import attention, expiring, overview
from tests.support.ledger import fleet_setup

NOW = int(time.time())


def in_days(days):
    return NOW + days * 86_400


def sample(db, node, **metrics):
    node_id = fleet_setup.node(db, node, cpus=1)
    change = "UPDATE node_metrics SET metrics = :metrics WHERE node_id = :id"
    fleet_setup.execute(db, change, metrics=json.dumps(metrics), id=node_id)


def named(db, served=None):
    return [(expiry.kind, expiry.host) for expiry in expiring.read(db, served).items]


def test_admin_sees_each_kind_with_its_command(db):
    sample(db, "a", token_expiry=in_days(-1), certificate_expiry=in_days(31))
    sample(db, "mistyped", token_expiry="soon")
    expiries.record(db, {"db": Issued(in_days(29), in_days(20))})

    items = attention.read(db, None).expiring.items

    assert [(item.kind, item.host, item.command.split()[-1]) for item in items] == [
        ("node_token", "a", "site.yml"),
        ("authority", None, "rotate-secrets.yml"),
        ("certificate", "db", "site.yml"),
    ]
    assert attention.read(db, Reach("shop")).expiring.total == 0

    samples.remove_node(db, "a", by=FLEET)
    expiries.record(db, {"db": Issued(in_days(730), in_days(7300))})
    assert named(db) == []


def test_host_appears_once_with_its_first_expiry(db):
    sample(db, "a", certificate_expiry=in_days(9))
    expiries.record(db, {"a": Issued(in_days(5), None)})

    (expiry,) = expiring.read(db, expiring.of_api("a", in_days(9))).items

    assert expiry.expires_at_us == in_days(5) * 10**6


def test_api_that_still_serves_its_old_certificate_is_named(db):
    expiries.record(db, {"a": Issued(in_days(730), None)})

    assert named(db, expiring.of_api("a", in_days(9))) == [("api_certificate", "a")]
    assert named(db, expiring.of_api("a", in_days(31))) == []


def test_stock_that_ends_with_its_authority_asks_only_for_a_rotation(db):
    sample(db, "a", certificate_expiry=in_days(9))
    expiries.record(db, {"a": Issued(in_days(9), in_days(9))})

    assert named(db, expiring.of_api("a", in_days(9))) == [("authority", None)]


def test_large_fleet_reads_what_the_reconciler_has_stored(db, lease, monkeypatch):
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
    sample(db, "a", token_expiry=in_days(1))
    overview.store_sums(db, lease)
    expiring.store(db, lease)
    fleet_setup.publish(db, "a", cpus=1)
    assert named(db) == [("node_token", "a")]

    fleet_setup.execute(db, "UPDATE summaries SET updated_at = 0")
    assert named(db) == []


@pytest.fixture
def record(db, db_url, monkeypatch):
    def run(document):
        monkeypatch.setenv("FLEET_DATABASE_URL", db_url)
        monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps(document)))
        return app.run(["ctl", "record-certificates"])

    return run


def test_record_keeps_a_host_outside_the_limit_and_drops_one_that_has_left(db, record):
    assert record({host: {"certificate": 1, "authority": 2} for host in ("read", "skipped", "left")}) == 0
    assert record({"read": {"certificate": 3, "authority": None}, "skipped": None, "new": None}) == 0
    for invalid in ([], {"read": {}}, {"read": {"certificate": -1, "authority": None}}):
        assert record(invalid) == 1

    assert expiries.issued(db) == {"read": Issued(3, None), "skipped": Issued(1, 2)}
