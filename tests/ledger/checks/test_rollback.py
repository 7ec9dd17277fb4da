"""The checks of settings, nodes and seeds. The tests of each other feature cover its own check."""

import json
from dataclasses import asdict

import pytest

from fleet.config import load_settings
from fleet.config.keys import KEYS
from fleet.ledger.backup import offsite
from fleet.ledger.checks.rollback import FEATURES, HOST_KEYS, blockers, host_blockers
from fleet.ledger.nodes import samples, surveys
from fleet.model.cluster_config import ClusterConfig
from fleet.model.features import Feature
from fleet.model.sample import SampleIn
from fleet.model.storage_pools import PoolSample
from fleet.services.runtime import cluster_config
from tests.compat import baseline_files
from tests.support.ledger import fleet_setup, network_setup
from tests.support.services import placement_setup


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("DISK_BUSY_MS_MAX", "0"),
        ("MIGRATION_THROTTLE_SECONDS", "60"),
        ("RECOVERY_PACE", "fast"),
        ("AUTO_LEAVE_BROKEN_HOST", "true"),
        ("SNAPSHOT_RATE_MB", "20"),
        ("SNAPSHOT_VERIFY_RATE_MB", "20"),
    ],
)
def test_setting_is_in_the_way_unless_it_has_its_default(db, key, value):
    cluster_config.put(db, key, value, by="test")
    assert [blocker.name for blocker in blockers(db, "r0022")] == [key]

    cluster_config.put(db, key, str(getattr(ClusterConfig(), key.lower())), by="test")
    assert blockers(db, "r0022") == []


@pytest.mark.parametrize(
    ("feature", "change", "blocker"),
    [
        (Feature.PORTABLE_SEED, "instances SET state = 'running'", None),
        (Feature.PORTABLE_SEED, "instances SET state = 'stopped'", None),
        (Feature.PORTABLE_SEED, "instances SET state = 'stopped', sleeping = 1", "a newer filter"),
        (Feature.NEW_MACHINE_ID, "instances SET state = 'stopped', sleeping = 1", None),
        (Feature.PORTABLE_SEED, "instances SET state = 'lost'", "a node that is down"),
        (Feature.NEW_MACHINE_ID, "nodes SET state = 'missing'", "a node that is down"),
        (Feature.ADDRESSES, "instances SET state = 'lost'", None),
    ],
)
def test_newer_seed_is_in_the_way_only_where_no_earlier_worker_can_take_it_over(db, feature, change, blocker):
    ctx = placement_setup.context(db)
    network_setup.host(ctx, "a", "lan")
    network_setup.define(ctx, **network_setup.THREE)
    made = placement_setup.created(ctx, network_setup.PROD)
    network_setup.report(ctx, made, machine="q35", features=(feature,))

    fleet_setup.execute(db, f"UPDATE {change}")

    assert [blocker in found.feature for found in blockers(db, "r0027")] == ([True] if blocker else [])


def test_each_key_that_0_4_0_lacks_has_a_check():
    known = json.loads(baseline_files.read(baseline_files.BASELINES / "r0027-surface.json"))["configuration keys"]
    remedies = " ".join(feature.remedy for feature in FEATURES if feature.since > "r0027").replace("`", " ").split()
    host_keys = [key.name for key in HOST_KEYS]

    unchecked = set(KEYS).difference(known, remedies, host_keys)

    assert unchecked == {"NOVNC_PATH"}  # it only says where files are


@pytest.mark.parametrize(
    ("key", "value"),
    [("NOTIFY_FILE", "/etc/sf/notify"), ("NOTIFY_HEARTBEAT_URL", "https://example.org/"), ("METRICS_GUESTS_MAX", "9")],
)
def test_key_of_a_host_is_in_the_way_while_it_is_set(tmp_path, key, value):
    token = {"FLEET_METRICS_TOKEN": "t" * 32}
    settings = load_settings(tmp_path / "config", token | {f"FLEET_{key}": value})

    assert [blocker.name for blocker in host_blockers(settings, "r0027")] == [key]
    assert host_blockers(settings, "r0035") == []
    assert host_blockers(load_settings(tmp_path / "config", token), "r0027") == []


def test_off_site_copy_is_in_the_way_while_one_is_expected(db):
    offsite.set_expected(db, is_expected=True)
    assert [blocker.feature for blocker in blockers(db, "r0027")] == ["the off-site copy"]

    offsite.set_expected(db, is_expected=False)
    assert blockers(db, "r0027") == []


def test_node_may_have_16_networks(db):
    ctx = placement_setup.context(db)
    for count in (16, 17):
        network_setup.host(ctx, f"with-{count}", *(f"net-{number}" for number in range(count)))

    assert [blocker.name for blocker in blockers(db, "r0022")] == ["with-17"]


@pytest.mark.parametrize(
    ("flag", "feature"), [("has_data_pool", "data pool"), ("has_mirrored_disks", "mirrored disks")]
)
def test_rbd_pool_is_in_the_way_while_0_4_0_would_misread_it(db, flag, feature):
    def report(**fields):
        pool = PoolSample(storage="ceph", identity="one/1/id", **fields)
        metrics = fleet_setup.figures(**placement_setup.ROOM, storage_pools={"vms": asdict(pool)})
        samples.publish(db, [SampleIn("a", metrics)], ClusterConfig())

    fleet_setup.register(db, "a")

    report(**{flag: True})
    [blocker] = blockers(db, "r0027")
    assert blocker.name == "a"
    assert feature in blocker.feature

    report()
    assert blockers(db, "r0027") == []


def test_node_is_in_the_way_after_a_restore_until_it_has_answered_without_a_rival(db):
    def listed():
        return [blocker.name for blocker in blockers(db, "r0027") if "restored ledger" in blocker.feature]

    ctx = placement_setup.context(db)
    for name in ("agrees", "dead", "has-rival"):
        network_setup.host(ctx, name, "lan")
    rival = placement_setup.created(ctx, {}).uuid

    db.unit(surveys.begin)
    assert listed() == ["agrees", "dead", "has-rival"]

    ids = {node.name: node.node_id for node in surveys.unfinished(db)}
    surveys.record(db, ids["agrees"], rivals=[], confirmed=[], is_open=False)
    surveys.record(db, ids["has-rival"], rivals=[rival], confirmed=[], is_open=True)
    db.unit(lambda conn: surveys.mark_fenced(conn, "dead"))
    assert listed() == ["has-rival"]

    surveys.record(db, ids["has-rival"], rivals=[], confirmed=[], is_open=False)
    assert listed() == []
