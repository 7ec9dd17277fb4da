"""The figures of a refusal. They are read after the rollback, so they may differ from what the guard saw."""

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster, storages
from fleet.ledger.claims import claim_charges
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, decimal_of
from fleet.ledger.plan import Growth, GuardRefused, Guards, Plan
from fleet.model.capacity.admission import Refused, Stage
from fleet.model.capacity.resources import DIMENSIONS, DimensionFigure

NODE = Sql("SELECT c.*, {now} - c.sample_at AS age_us FROM scheduler_node_capacity c WHERE node_id = :node_id")


def explain(db: Database, plan: Plan, refused: GuardRefused) -> Refused:
    growth = plan.growth
    stage = refused.stage
    if stage is Stage.NODE:
        assert plan.guards is not None
        with db.read() as conn:
            return _node(conn, growth, plan.guards)
    row = cluster.require(cluster.READ.first(db))
    grows = growth.payer_unchecked_up_to == 0
    requested = refused.requested or growth.paid
    unclaimed = cluster.unclaimed(row).figures(requested, grows=grows)
    if stage is Stage.CLUSTER:
        return Refused(growth.node_id, stage, unclaimed, idle=cluster.by_dimension(row, "claims_unused"))
    claim = claim_charges.READ.first(db, uuid=refused.claim)
    figures = cluster.headroom(claim).figures(requested, grows=grows) if claim else ()
    return Refused(growth.node_id, stage, figures, unclaimed=unclaimed)


def _node(conn: Connection, growth: Growth, guards: Guards) -> Refused:
    row = NODE.first(conn, node_id=growth.node_id)
    if row is None:
        return Refused(growth.node_id, Stage.NODE, ineligible="no_capacity_row")
    figures = list(cluster.headroom(row).figures(growth.added, grows=growth.unchecked_up_to == 0))
    if row["storage"]:
        figures[DIMENSIONS.index("disk_gb")] = storages.check(conn, row, growth)
    if guards.target_load > 0 and None not in (row["cpu_load_1"], row["cpu_schedulable"]):
        load = decimal_of(row["cpu_load_1"])
        expected = decimal_of(row["expected_demand"])
        limit = guards.target_load * row["cpu_schedulable"]
        over = max(0, load + expected - limit) if growth.added.cpus > growth.unchecked_up_to else 0
        compared = (float(limit), float(load + expected), float(growth.demand))
        figures.append(DimensionFigure("demand", *compared, over > 0, float(over), float(load), float(expected)))
    age = row["age_us"] / 1_000_000
    problems = {
        "state": row["state"] != "active",
        "scheduling": row["scheduling"] not in growth.schedulings,
        "sample_age": age >= guards.sample_age_max_seconds,
        "not_counted": not row["counted"],
    }
    reason = next((name for name, applies in problems.items() if applies), "")
    return Refused(growth.node_id, Stage.NODE, tuple(figures), row["state"], row["scheduling"], round(age, 3), reason)
