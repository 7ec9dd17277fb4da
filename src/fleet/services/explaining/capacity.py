"""How many more instances of a shape fit now: on each node, and within the capacity of the namespace's payer."""

from dataclasses import dataclass
from typing import Any

import numpy as np

from fleet.ledger.claims import claim_headroom
from fleet.model.request import InstanceRequest, PlacementRequest
from fleet.placement.explain.shape_count import ShapeCount, count_shape
from fleet.placement.frame import FleetColumns
from fleet.services.context import Context


@dataclass(frozen=True, slots=True)
class Capacity:
    frame: FleetColumns
    found: ShapeCount
    charged_to: dict[str, Any]

    def summary(self) -> dict[str, Any]:
        """Return the totals. `binds` names the payer, or else the dimension or stage that limits most nodes."""
        found, payer, total = self.found, self.charged_to, int(self.found.counts.sum())
        nodes = zip(found.bounds, np.bincount(found.bound).tolist(), strict=False)
        bounded = [{"binds": name, "reason": reason, "nodes": count} for (name, reason), count in nodes if count]
        bounded.sort(key=lambda entry: -entry["nodes"])
        # Nodes on which something still fits take precedence.
        fits, binds = total, min(bounded, key=lambda entry: bool(entry["reason"]))["binds"] if bounded else None
        if payer["fits"] is not None and payer["fits"] < total:
            fits, binds = payer["fits"], f"{payer['payer']} {payer['binds']}"
        return {
            "fits": fits,
            "binds": binds,
            "on_nodes": total,
            "nodes": len(self.frame),
            "nodes_with_room": int(np.count_nonzero(found.counts)),
            "bounded": bounded,
            "charged_to": payer,
        }

    def nodes(self, after: int, limit: int) -> list[dict[str, Any]]:
        """Return a page of nodes, ordered by falling count and then by name."""
        found, roster, page = self.found, self.frame.roster, []
        for at in np.lexsort((roster.name_rank, -found.counts))[after : after + limit]:
            binds, reason = found.bounds[found.bound[at]]
            page.append({"node": roster.names[at], "fits": int(found.counts[at]), "binds": binds, "reason": reason})
        return page


def capacity(ctx: Context, namespace: str, shape: InstanceRequest) -> Capacity:
    config, frame, request = ctx.configuration(), ctx.snapshots.peek().frame, PlacementRequest.of(shape, namespace)
    payer = claim_headroom.room_of(ctx.database, namespace, claim_hard=config.claim_enforcement == "hard")
    size = request.amounts(config.instance_overhead_mb).as_dict()
    # If the payer is over a limit, the guard refuses even a create that needs nothing of that dimension.
    fits = {
        name: max(0, left) // max(1, size[name])
        for name, left in payer.side.left.items()
        if left is not None and (size[name] or left < 0)
    }
    binds, count = min(fits.items(), key=lambda item: item[1]) if fits else (None, None)
    charged_to = {"payer": "claim" if payer.claim else "cluster", "fits": count, "binds": binds}
    return Capacity(frame, count_shape(request, frame), charged_to)
