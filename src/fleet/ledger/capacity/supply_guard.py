"""Step 3 of an admission: choose a growth's holdings from the stock of its locked node, and take them."""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster, gpus, holdings, locked_memory
from fleet.ledger.capacity.holdings import LockedStocks
from fleet.ledger.capacity.one_admission import Supplied
from fleet.ledger.capacity.totals import TotalsChange
from fleet.ledger.db.statements import Record
from fleet.ledger.nodes import kept_devices, node_rows
from fleet.ledger.plan import Growth, Plan, ReserveCharge, ResizeCharge
from fleet.ledger.records.events import Event
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Charge, Refused, Stage
from fleet.model.capacity.resources import Amounts, DimensionFigure
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Holding, Need, only_shared, totals_of, use_of
from fleet.model.hardware.gpu_inventory import GPUS, uuids_of
from fleet.model.hardware.hardware import locked_mb_of

NO_SUPPLIES: Final = Supplied()


def take(
    conn: Connection, plan: Plan, before: Charge | None, stocks: LockedStocks, totals: TotalsChange
) -> Supplied | Refused:
    """`before` is the instance's primary charge. After a refusal, nothing has changed.

    A growth without guards records a fact, so it goes above a count, or on without its GPUs.
    """
    growth = plan.growth
    node_id = growth.node_id
    needs = _needs_of(growth)
    held = before.holdings if before else ()
    if isinstance(growth, ResizeCharge) and not growth.sets_resources:
        return NO_SUPPLIES
    if not (needs or held or (before and before.gpus.count)):
        return NO_SUPPLIES

    in_place = isinstance(growth, ResizeCharge)
    is_guarded = plan.guards is not None
    stock = stocks.of_node(node_id)
    usable = held if in_place else stock.reachable(held)
    chooses_anew = isinstance(growth, ResizeCharge) and growth.chooses_anew
    fit = stock.fit_anew if chooses_anew else stock.fit
    chosen = fit(needs, usable, growth.instance_uuid)
    if chosen is None and is_guarded:
        return _shortage(growth, stock, usable)
    if chosen is None:
        chosen = stock.overdraw(needs, usable)

    lost_mb = locked_memory.loss_mb(conn, node_id, locked_mb_of(chosen) - locked_mb_of(usable))
    lasting_mb = 0
    node = node_rows.lock(conn, node_id) if lost_mb > 0 and is_guarded else None
    if node is not None:
        if exceeded := _over_lowered_limit(node, growth, lost_mb):
            return Refused(node_id, Stage.NODE, exceeded)
        # A move gets back on its source what it has locked there.
        lasting_mb = locked_memory.loss_mb(conn, node_id, locked_mb_of(chosen) - locked_mb_of(held))

    counted = use_of([(node_id, held if in_place else only_shared(held))])
    if not stocks.take(node_id, growth.instance_uuid, chosen, counted, guarded=is_guarded):
        return _shortage(growth, stock, usable)
    kept_devices.keep(conn, node_id, (holding for holding in chosen if holding not in usable), growth.namespace)
    gpus.keep(conn, node_id, stock.gpus, uuids_of(chosen), growth.namespace)
    locked_memory.lower_limit(conn, node_id, lost_mb, totals)
    if before and not isinstance(growth, ReserveCharge):  # the new holdings replace the old holdings
        old = counted if in_place else holdings.use_by(conn, [before])
        holdings.give_back(conn, growth.instance_uuid, old - use_of([(node_id, chosen)]))
    binds_gpus = growth.gpus.count > 0 and not in_place
    return Supplied(
        holdings=chosen,
        lost=Amounts(memory_mb=lost_mb),
        lost_for_good=Amounts(memory_mb=max(0, lasting_mb)),
        gpu_uuids=uuids_of(chosen) if binds_gpus else (),
        events=(_gpu_event(growth, chosen),) if binds_gpus else (),
    )


def _needs_of(growth: Growth) -> list[Need]:
    """The charge's namespace decides which kept devices it gets, whatever its request says."""
    return [need._replace(namespace=growth.namespace) for need in growth.needs]


def _shortage(growth: Growth, stock: Stock, usable: Sequence[Holding]) -> Refused:
    figures = tuple(stock.figure(need, usable) for need in stock.applicable(_needs_of(growth)))
    exceeded = [figure for figure in figures if figure.exceeded] or figures
    return Refused(growth.node_id, Stage.GPU if exceeded[0].dimension == GPUS else Stage.RESOURCES, figures)


def _over_lowered_limit(node: Record, growth: Growth, lost_mb: int) -> tuple[DimensionFigure, ...]:
    """Step 1 could not know how far the node's memory limit falls, so compare its use once more."""
    added = Amounts(memory_mb=growth.added.memory_mb)
    figures = cluster.headroom(node, less=added).figures(added + Amounts(memory_mb=lost_mb), grows=True)
    return tuple(figure for figure in figures if figure.exceeded)


def _gpu_event(growth: Growth, chosen: Sequence[Holding]) -> Event:
    if GPUS not in totals_of(chosen):
        message = "gpus of an instance are not known where its domain is"
        wanted = {"node_id": growth.node_id, "gpus": growth.gpus.count}
        return Event("instance", growth.instance_uuid, message, wanted, "error", by=FLEET)
    uuids = uuids_of(chosen)
    bound = {"node_id": growth.node_id, "gpu_uuids": list(uuids), "gpus_counted": growth.gpus.count - len(uuids)}
    return Event("instance", growth.instance_uuid, "gpus bound to instance", bound, by=FLEET)
