"""The report of `fleet capacity --survive`. It changes nothing."""

from typing import Any, Final

from fleet.model.errors import Conflict, NotFound
from fleet.placement.moves.survival import RACK_LABEL, Restart, failure_domains, plan_restarts
from fleet.placement.stages import failure_reserve
from fleet.services.base.context import Context
from fleet.services.tasks.planned_moves import Survey

PAGE_SECONDS: Final = 10  # a page ends early, so that the client does not time out


def report(ctx: Context, kind: str, limit: int, after: str = "", node: str | None = None) -> dict[str, Any]:
    """Return one page of losses, by name. `kind` is `node` or `rack`."""
    frame = ctx.snapshots.peek().frame
    node_index = frame.nodes
    if node is not None and node not in node_index.index:
        raise NotFound(f"no such node: {node}", missing="node")
    if kind == "rack" and not node_index.labelled(RACK_LABEL).present():
        raise Conflict("no node has the label rack; set it with `fleet node update NODE --label rack=NAME`")
    domains = [
        (name, nodes)
        for name, nodes in failure_domains(frame, kind).items()
        if name > after and (node is None or node_index.index[node] in nodes)
    ]
    survey = Survey(ctx, frame)
    deadline = ctx.elapsed() + PAGE_SECONDS
    items = []
    for name, nodes in domains[:limit]:
        restarts = list(plan_restarts(survey.layout, nodes, survey.unrecoverable, survey.abilities, ctx.failing.last()))
        items.append(
            {
                "loss": name,
                "nodes": sorted(node_index.names[at] for at in nodes),
                "stranded": sum(restart.destination is None for restart in restarts),
                "local_disks": sum(restart.local_disk for restart in restarts),
                "instances": [_public(restart, survey.names[restart.instance]) for restart in restarts],
            }
        )
        if ctx.elapsed() >= deadline:
            break
    return {
        "survive": kind,
        "survives": not any(item["stranded"] for item in items),
        "enforced": frame.config.survive == "node",
        "headroom": failure_reserve.headroom(frame),
        "items": items,
        "next_cursor": items[-1]["loss"] if len(items) < len(domains) else None,
    }


def _public(restart: Restart, names: dict[str, Any]) -> dict[str, Any]:
    return {
        "instance": restart.instance,
        "name": names["name"],
        "namespace": names["namespace"],
        "from": restart.source,
        "to": restart.destination,
        "local_disk": restart.local_disk,
        "why": restart.why,
    }
