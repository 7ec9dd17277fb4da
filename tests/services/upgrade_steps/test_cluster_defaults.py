"""Which changed defaults an upgrade names."""

from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import DOCUMENT_DEFAULTS
from fleet.services.audit import memory_ratio
from fleet.services.upgrade_steps import cluster_defaults
from tests.support.ledger.earlier_ratio import NODE_MB, run_revision, unconfigured_fleet
from tests.support.ledger.fleet_setup import execute
from tests.support.services import placement_setup


def printed(db):
    run_revision(db)
    memory_ratio.settle(db)
    return "\n".join(cluster_defaults.steps(db))


def test_fleet_without_tenants_and_rules_hears_of_memory_and_restarts(db):
    unconfigured_fleet(db, a=[])
    execute(db, "UPDATE namespaces SET name = 'system'")

    ratio, restart = printed(db).splitlines()

    assert ratio.startswith("RAM_OVERCOMMIT_RATIO is 1.0 instead of 3.0")
    assert "--restart on-failure" in restart


def test_kept_ratio_comes_with_its_reason(db):
    unconfigured_fleet(db, a=[NODE_MB // 2] * 3)

    assert "RAM_OVERCOMMIT_RATIO stays 3.0, because the instances of node a would not fit" in printed(db)


def test_only_a_named_processor_model_has_a_step(db):
    cluster_config.store(db, "CPU_MODEL", "host-model", by=FLEET)
    assert "CPU_MODEL" not in "".join(cluster_defaults.steps(db))

    cluster_config.store(db, "CPU_MODEL", "EPYC", by=FLEET)

    assert "CPU_MODEL stays EPYC" in "".join(cluster_defaults.steps(db))


def test_tenants_and_rules_have_their_steps_unless_the_operator_has_chosen(db):
    unconfigured_fleet(db, a=[])
    placement_setup.created(placement_setup.process(db), affinity={"require_without_tag": ["role=db"]})

    assert "SHOW_NODES_TO_TENANTS true" in printed(db)
    assert "ENFORCE_NEIGHBOUR_RULES false" in printed(db)

    for name, value in DOCUMENT_DEFAULTS.items():
        cluster_config.store(db, name, value, by=FLEET)
    assert printed(db) == ""
