"""How many instances of a shape fit, on the nodes and for their payer (a claim or the cluster)."""

from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from fleet.model.capacity.ceilings import under_ceilings
from fleet.model.input_errors import invalid
from fleet.model.request import InstanceRequest, PlacementRequest, with_pools, with_restart
from fleet.placement.cause import undeclared_resource, unknown_pool
from fleet.placement.explain.shape_count import ShapeCount, count_shape
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import drop_zero_amounts
from fleet.services.explaining import admitted_count
from fleet.services.operations.creation import joining
from fleet.services.scheduling.advice import scenario_now


@dataclass(frozen=True, slots=True)
class Capacity:
    frame: FleetColumns
    found: ShapeCount
    charged_to: dict[str, Any]
    proven: admitted_count.ProvenCount | None = None  # under `SURVIVE=node`
    by_ranges: admitted_count.RangeCount | None = None

    def summary(self) -> dict[str, Any]:
        """Return the totals. `binds` names the payer, or else the dimension or stage that limits most nodes."""
        found = self.found
        payer = self.charged_to
        total = int(self.found.counts.sum())
        nodes = zip(found.bounds, np.bincount(found.bound).tolist(), strict=False)
        bounded = [{"binds": name, "reason": reason, "nodes": count} for (name, reason), count in nodes if count]
        bounded.sort(key=lambda entry: -entry["nodes"])
        # Nodes on which something still fits take precedence.
        fits = total
        binds = min(bounded, key=lambda entry: bool(entry["reason"]))["binds"] if bounded else None
        if found.reserve and found.reserve[0] < fits:
            fits = found.reserve[0]
            binds = f"failure_reserve {found.reserve[1]}"
        if payer["fits"] is not None and payer["fits"] < fits:
            fits = payer["fits"]
            binds = f"{payer['payer']} {payer['binds']}"
        if self.by_ranges is not None and self.by_ranges.fits < fits:
            fits = self.by_ranges.fits
            binds = f"range {self.by_ranges.network}"
        fits_at_least = None
        if self.proven is not None and self.proven.fits < fits:
            if self.proven.is_complete:
                fits = self.proven.fits
                binds = "failure_reserve"
            else:  # in a large fleet, the sums are far nearer to the truth than the number of proofs
                fits_at_least = self.proven.fits
        return {
            "fits": fits,
            "fits_at_least": fits_at_least,
            "binds": binds,
            "on_nodes": total,
            "nodes": len(self.frame),
            "nodes_with_room": int(np.count_nonzero(found.counts)),
            "bounded": bounded,
            "charged_to": payer,
        }

    def nodes(self, after: int, limit: int) -> list[dict[str, Any]]:
        """Return a page of nodes, ordered by falling count and then by name."""
        found = self.found
        node_index = self.frame.nodes
        page = []
        for at in np.lexsort((node_index.name_rank, -found.counts))[after : after + limit]:
            binds, reason = found.bounds[found.bound[at]]
            page.append({"node": node_index.names[at], "fits": int(found.counts[at]), "binds": binds, "reason": reason})
        return page


def capacity(ctx: Context, namespace: str, shape: InstanceRequest) -> Capacity:
    config = ctx.configuration()
    shape = under_ceilings(shape, ctx.namespace_limits.ceilings(namespace))
    shape = with_restart(with_pools(shape, config.new_disks_pool), config.default_restart)
    ctx.configuration.follow_networks()
    shape = joining.resolved(ctx, namespace, shape)
    request = PlacementRequest.of(drop_zero_amounts(ctx.database, shape, "resource"), namespace)
    scenario = scenario_now(ctx, request)
    frame = scenario.frame
    query = PlacementQuery.of(request, frame)
    if problem := undeclared_resource(query, frame):
        raise invalid("resource", problem)
    if misspelled := unknown_pool(query, frame):
        field, problem = misspelled
        raise invalid("pool" if field == "pool" else "data_disk", problem)
    found = count_shape(request, frame)
    by_ranges = admitted_count.by_ranges(ctx, request, frame, found)
    by_sums = Capacity(frame, found, admitted_count.by_payer(scenario, found.locking), by_ranges=by_ranges)
    if frame.config.survive == "none":
        return by_sums
    most = by_sums.summary()["fits"]
    return replace(by_sums, proven=admitted_count.without_stranding(scenario, most))
