"""Sentences about a resize."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from fleet.cli.nodes.hardware_text import size_text
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, COLUMNS
from fleet.model.instances.sizes import Size, live_size
from fleet.model.instances.stored_request import StoredRequest
from fleet.sentences import values


def target_size(instance: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the size that was last asked for. During a resize, an instance shows the larger of its two sizes."""
    pending = instance["pending_resize"]
    return pending["target"] if pending else instance


def describe_pending(pending: Mapping[str, Any]) -> str:
    current = pending["current"]
    target = pending["target"]
    changed = [name for name in CLUSTER_DIMENSIONS if current[name] != target[name]]
    changes = [f"{current[name]} to {target[name]} {COLUMNS[name].unit}" for name in changed]
    return f"at the next start: {', '.join(changes)}"


def _named_holdings(request: Mapping[str, Any]) -> Iterator[str]:
    if "dedicated" in request:
        yield "dedicated cores" if request["dedicated"] else "shared vCPUs"
    if "huge_pages_mb" in request:
        yield f"huge pages of {size_text(request['huge_pages_mb'])}" if request["huge_pages_mb"] else "ordinary memory"
    for resource, amount in request.get("custom_resources", {}).items():
        yield f"{amount or 'no'} {resource}"


def describe_planned_resize(
    name: str, instance: Mapping[str, Any], change: Mapping[str, Any], ranked: Sequence[str]
) -> str:
    """Describe a resize that fits. `ranked` is empty for a tenant from whom nodes are hidden."""
    before = Size(*(target_size(instance)[field] for field in Size._fields))
    target = before._replace(**{field: change[field] for field in Size._fields if change[field] is not None})
    lines = [f"{name} would have {values.size(target._asdict())}."]
    if amounts := " and ".join(_named_holdings(change)):
        lines.append(f"It would hold {amounts}.")
    if ranked[:1] == [instance["node"]]:
        lines.append(f"It would stay on {instance['node']}.")
    elif ranked:
        lines.append(f"It would migrate to {ranked[0]}, because {instance['node']} cannot take the increase.")
    if not instance["external"]:
        lines.append(_when_it_would_apply(instance, target))
    return "\n".join(lines)


def _when_it_would_apply(instance: Mapping[str, Any], target: Size) -> str:
    if instance["state"] not in {"running", "paused"}:
        return "The new size would apply at the next start."
    pending = instance["pending_resize"]
    current = Size(*((pending["current"] if pending else instance)[field] for field in Size._fields))
    maxima: StoredRequest = {"max_cpus": instance["max_cpus"], "max_memory_mb": instance["max_memory_mb"]}
    reached = live_size(current, target, maxima)
    if reached == target:
        return "The new size would apply live."
    if reached.cpus < target.cpus or reached.memory_mb < target.memory_mb:
        rest = describe_pending({"current": reached._asdict(), "target": target._asdict()})
        return f"This part would apply {rest}. --reboot applies it at once."
    return "It would shrink live if the guest cooperates, or else at its next start."


def describe_resize(
    name: str, answer: Mapping[str, Any], *, is_done: bool, request: Mapping[str, Any] | None = None
) -> str:
    size = "{cpus} vCPU(s), {memory_mb} MiB of memory and {disk_gb} GiB of disk".format_map(answer)
    lines = [f"{name} is {'resized' if is_done else 'being resized'} to {size} on {answer['node']}."]
    if amounts := " and ".join(_named_holdings(request or {})):
        lines.append(f"It {'will hold' if answer['migrates'] and not is_done else 'holds'} {amounts}.")
    if answer["migrates"]:
        lines.append(f"It {'migrated' if is_done else 'migrates'}, because its old node cannot take the increase.")
    if pending := answer["pending_resize"]:
        lines.append(f"This part applies {describe_pending(pending)}.")
        if pending["target"]["cpus"] < pending["current"]["cpus"]:
            lines.append(f"The surplus vCPUs are released{'' if is_done else ' by this operation'}.")
        if pending["target"]["memory_mb"] < pending["current"]["memory_mb"]:
            lines.append("The guest has not given this memory back. It stays charged until it does, or stops.")
        lines.append(f"To apply it now: fleet instance reboot {name}")
    elif answer.get("rebooted"):
        lines.append("The guest was rebooted and has the new size.")
    else:
        lines.append(f"The new size applies {'live' if answer['applies'] == 'live' else 'at the next start'}.")
    if not is_done:
        lines.append(f"Progress: fleet operation show {answer['operation_id']}")
    return "\n".join(lines)
