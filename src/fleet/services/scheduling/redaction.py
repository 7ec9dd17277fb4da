"""What a tenant may see of placements if SHOW_NODES_TO_TENANTS is false: one list of allowed fields for each document.

A field that is not listed here is left out, so a new one stays hidden until someone adds it. Tenants keep counts,
reasons, their own input, their payer's figures, and the names of the nodes that their own instances were placed on.

| a field is listed with | the tenant gets |
|---|---|
| `plain` | the number, text, or list of them; no object inside it |
| `whole` | everything inside it; only for the tenant's own input, and for counts by stage or reason |
| `blank` | the key with an empty list or object, or null, because clients expect the key |
| `fields(...)` | the listed fields of the object, or of each object of a list |
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final

from fleet.model.capacity.admission import PAYER_STAGES, Stage
from fleet.model.capacity.resources import CORES, HUGE_PAGES, noun_of
from fleet.model.disks import disks_of_request
from fleet.model.instances.instance_group import shortfall_text
from fleet.model.instances.request_traits import Tenant
from fleet.model.request import fields_with
from fleet.model.storage import storage_pools
from fleet.placement.explain.audit import LACKS_METRICS
from fleet.placement.explain.explanation import of_own_node, refusal_counts
from fleet.placement.explain.ruled_out import ruled_out
from fleet.sentences.events import is_routine, sentence_of
from fleet.services.scheduling.place import Refusal

Document = dict[str, Any]
View = Callable[[Any], Any]
"""Turns a JSON value into the part that a tenant may see."""

# The summary of these refusals names no node, so a tenant reads all of it.
_OPEN_CODES: Final = {
    *("claim_exceeded", "quota_exceeded", "placement_busy", "labels_unmatched", "no_nodes", "no_gpu_nodes"),
    *("unknown_image", "node_not_found", "range_full"),
}
_OPEN_STAGES: Final = {
    ("invalid_request", "networks"),
    ("invalid_request", "custom_resources"),
    ("invalid_request", "data_disks"),
    ("invalid_request", "pool"),
    ("invalid_request", "network_rate_mb"),
    ("out_of_capacity", "image"),
    ("out_of_capacity", "failure_reserve"),
    ("out_of_capacity", "group"),
    ("affinity_unsatisfied", "group"),
}
_OPEN_GUARDS: Final = {Stage.CLUSTER, Stage.RESERVE}


def tenant_summary(summary: str, facts: Mapping[str, Any]) -> str:
    """Return the summary if its cause names no node, or else a new one from the counts among the `facts`."""
    code = facts.get("code") or facts.get("outcome", "")
    if code in _OPEN_CODES:
        return summary
    if (code, facts.get("stage")) in _OPEN_STAGES or facts.get("failing_stage") in _OPEN_GUARDS:
        return f"{code}; {summary}"
    if facts.get("refused"):
        lacking = " or ".join(noun_of(name) for name in facts.get("dimensions", ()) if name != "demand")
        nodes = "the node has" if facts["refused"] == 1 else f"the {facts['refused']} nodes that were tried have"
        return f"{code}; {nodes} no room" + (f": not enough {lacking}" if lacking else "")
    counts = facts.get("counts") or {}
    dropped = sum(sum(reasons.values()) for reasons in counts.values())
    fitting = facts.get("ranked_total", 0)
    if fitting == 1 and counts and facts.get("reason") == "resize" and not of_own_node(counts):
        return f"{code}; the instance's node has room"
    if fitting:
        return f"{code}; {fitting} of {fitting + dropped} nodes fit{ruled_out(counts)}"
    if counts and facts.get("stage") != "capacity_guard":
        return f"{code}; 0 of {dropped} nodes fit: {refusal_counts(counts, facts.get('short_resources', ()))}"
    return str(code)


def refusal_summary(refusal: Refusal) -> str:
    facts = {
        "code": refusal.code,
        "stage": refusal.stage,
        "counts": refusal.counts,
        "short_resources": refusal.short_resources,
        **refusal.extra,
    }
    return tenant_summary(refusal.detail, facts)


def plain(value: Any) -> Any:
    if isinstance(value, list):
        return [plain(item) for item in value]
    return {} if isinstance(value, dict) else value


def whole(value: Any) -> Any:
    return value


def blank(value: Any) -> Any:
    return type(value)() if isinstance(value, list | dict) else None


def null(_value: Any) -> None:
    return None


def fields(*plain_names: str, **views: View) -> View:
    allowed: Mapping[str, View] = dict.fromkeys(plain_names, plain) | views

    def view(value: Any) -> Any:
        if isinstance(value, list):
            return [view(item) for item in value]
        if not isinstance(value, dict):
            return None
        return {name: allowed[name](item) for name, item in value.items() if name in allowed}

    return view


_SIZES: Final = ("cpus", "memory_mb", "disk_gb")
_LIMITS: Final = ("limit_cpus", "limit_memory_mb", "limit_disk_gb")
_PAYER_FIGURES: Final = fields("dimension", "limit", "used", "requested", "exceeded", "shortfall")
_NODE_FIGURES: Final = fields("dimension", "exceeded")


def _dimensions(document: Document) -> Any:
    """Return the figures of a guard that refused, which are the tenant's business only if its payer was full."""
    dimensions = document["dimensions"]
    if isinstance(dimensions, dict):  # how many nodes refused for each dimension
        return dimensions
    is_of_payer = document.get("failing_stage") in PAYER_STAGES
    return _PAYER_FIGURES(dimensions) if is_of_payer else _NODE_FIGURES(dimensions)


# Requests

_REQUEST_PARTS: Final = {"placement": fields(labels=whole)}
_REQUEST: Final[Mapping[str, View]] = {
    **dict.fromkeys(fields_with(Tenant.SEES), whole),
    **{name: _REQUEST_PARTS[name] for name in fields_with(Tenant.SEES_PART)},
    **dict.fromkeys(fields_with(Tenant.SEES_NOTHING), blank),
}

# Remedies

_REMEDY: Final = fields(
    "nodes",
    "by",
    "advice",
    node=null,
    change=fields("action", "field", "key", "payer", "seconds", shape=whole, frees=whole, to=whole, **{"from": whole}),
)


def _remedies(remedies: list[Document] | None) -> list[Document] | None:
    def needs_node(remedy: Document) -> bool:
        return any("node" in change or change.get("field") == "destinations" for change in remedy["change"])

    if remedies is None:
        return None
    return [_REMEDY(remedy) | {"text": remedy["advice"]} for remedy in remedies if not needs_node(remedy)]


# Problem documents

_BRIEF: Final = fields("cause", closest=null)
_PROBLEM: Final = fields(
    *("type", "title", "status", "detail", "code", "retry_after_seconds", "budget", "permission", "read_only"),
    *("missing", "nearest", "deleted_uuid", "state", "operation", "task", "strategy", "installed"),
    *("stage", "transient", "decision_id", "instance_uuid", "failing_stage", "refused", "busy", "ineligible"),
    *("used_bytes", "needed_bytes", "limit_bytes", "free_bytes"),
    *("count", "fits", "exact"),  # of a group
    *("network", "addresses_total", "addresses_used"),
    "short_resources",
    "node",  # the one that the request was pinned to
    errors=fields("field", "message"),
    instances=fields("uuid", "namespace", "state", "node"),
    counts=whole,
    remedies=_remedies,
    brief=_BRIEF,
    changes=whole,  # values of the tenant's own instance
)


def problem(document: Document) -> Document:
    shown: Document = _PROBLEM(document)
    if "dimensions" in document:
        shown["dimensions"] = _dimensions(document)
    if "transient" in document:  # a refused placement
        opening = ""
        if "fits" in document:
            opening = shortfall_text(count=document["count"], fits=document["fits"], exact=document["exact"])
        shown["detail"] = opening + tenant_summary(document["detail"].removeprefix(opening), document)
    return shown


# Decisions

_DECISION: Final = fields(
    *("id", "instance_uuid", "instance_name", "namespace", "reason", "node", "created_at", "version"),
    *("outcome", "code", "stage", "transient", "strategy", "seed", "nodes", "ranked_total", "warnings"),
    "short_resources",
    "nearest",
    "obstacle",
    brief=_BRIEF,
    counts=whole,
    ranked=blank,
    weights=blank,
    figures=blank,
    walk=blank,
    stages=fields("name", "overridden", kept=blank, dropped=blank, flagged=blank),
    request=fields(**_REQUEST),
    charged_to=fields("payer", "claim", dimensions=_PAYER_FIGURES, refuses=fields("code", "detail")),
    remedies=_remedies,
)


def decision(document: Document, request: Document | None = None) -> Document:
    """Show a dry run, a stored decision, its line in a list, or its record, which has no `request` of its own."""
    request = request or document.get("request", {})
    shown: Document = _DECISION(document)
    # A record does not say which resources were short, so its summary names all that were requested.
    hardware = [name for name, option in ((CORES, "dedicated"), (HUGE_PAGES, "huge_pages_mb")) if request.get(option)]
    pools = [need.name for need in storage_pools.needs_of(disks_of_request(request))]
    requested = {"short_resources": [*hardware, *request.get("custom_resources", ()), *pools]}
    shown["summary"] = tenant_summary(document["summary"], requested | document.get("record", {}) | document)
    if "record" in document:
        shown["record"] = decision(document["record"], request)
    if "dropped" in document:
        shown["dropped"] = {stage: {reason: [] for reason in counts} for stage, counts in document["counts"].items()}
    return shown


def page_of(view: View) -> View:
    return fields("next_cursor", items=lambda items: [view(item) for item in items])


capacity: Final = fields(
    *("fits", "fits_at_least", "binds", "on_nodes", "nodes", "nodes_with_room"),
    shape=whole,
    bounded=fields("binds", "reason", "nodes"),
    charged_to=fields("payer", "fits", "binds"),
    items=blank,
    next_cursor=null,
)

# Events

_NODE_LISTS: Final = (
    *("candidates", "load_shed_candidates", "dropped", "would_drop"),
    *("affinity_detail", "load_detail", "order_detail"),
)
_CHANGED: Final = fields("state", "attempts", "error", "expires_at", *_LIMITS, limit_resources=whole)
_PAYLOAD: Final = fields(
    # the instance's own nodes
    *("node", "previous_node", "from_node"),
    *("node_id", "previous_node_ids", "from_node_id", "to_node_id", "refused_node_id"),
    # scheduling
    *("decision", "code", "stage", "transient", "reason", "strategy", "rule", "overridden", "not_kept", "note"),
    *("forced_candidates", "metrics_age_seconds", "highest_affinity", "failing_stage", "ineligible"),
    *("enforce", "enforce_demand", "placement_attempts", "over_target_total", "waited", "seconds", "backend"),
    *(f"{name}_total" for name in _NODE_LISTS),
    # charges
    *(*_SIZES, "instances", "payer", "charge", "charges", "counter", "missing", "released"),
    *("gpu", "gpus", "gpu_uuids", "gpus_counted", "bound", "charged", "bound_uuids", "unbound_uuids"),
    *("dedicated", "huge_pages_mb"),
    # operations and guests
    *("operation", "kind", "attempt", "attempts", "error", "retry_in_seconds", "force", "cause", "by"),
    *("shutdown_seconds", "only_disks", "namesakes_overwritten"),
    *("instance", "name", "state", "previous_state", "origin", "difference", "external", "unplaced", "lost"),
    *("applies", "migrates", "fork", "forked_from", "method", "data_lost", "idle_seconds", "rss kb", "actual kb"),
    *("snapshot", "size_bytes", "frozen", "previous_disk_gb", "taken_of", "taken_of_name", "file", "names"),
    *("disk", "pool", "previous_pool", "size_gb", "previous_size_gb", "left_out_disks", "disks_left", "disks_added"),
    *("drive", "image", "expires_on"),
    "session",  # of an attached console
    # namespaces, claims and keys
    *("namespace", "claim", *_LIMITS, "used_cpus", "used_memory_mb", "used_disk_gb", "coverage_state"),
    *("expires_at", "expires_in_seconds", "key", "lifetime_seconds", "read_only", "grace_seconds"),
    *("role", "tag", "ancestor"),
    *("grant", "person", "group", "subject", "former_role", "former_tag"),
    *("budget", "failures", "window_seconds"),
    limit_resources=whole,
    custom_resources=whole,
    not_restored=whole,
    data_disks=whole,
    disks=whole,
    claim_dimensions=_PAYER_FIGURES,
    current=fields(*_SIZES),
    target=fields(*_SIZES),
    old=_CHANGED,
    changed=plain,  # this and the next three are of an update
    rules=plain,
    before=whole,
    after=whole,
    new=_CHANGED,
    request=fields(**_REQUEST),
    disk_spec=fields("size"),
    affinity=whole,
    mapped_to=whole,
    dropped_by_reason=whole,
    would_drop_by_reason=whole,
    **{f"requested_{name}": view for name, view in _REQUEST.items()},
    **dict.fromkeys((*_NODE_LISTS, "by_affinity", "weights", "left_out", "denials"), blank),
    **dict.fromkeys(("first", "lowest_load", "preflight", "node_expected_demand", "node_used_as_of"), null),
    **{f"node_used_{name}": null for name in (*_SIZES, "instances")},
)
_EVENT: Final = fields("id", "part", "at", "level", "message")


def event(document: Document) -> Document:
    payload = document["payload"]
    shown_payload: Document = _PAYLOAD(payload)
    if "dimensions" in payload:
        shown_payload["dimensions"] = _dimensions(payload)
    if "message" in payload:
        shown_payload["message"] = tenant_summary(payload["message"], payload)
    if payload.get("candidates") is not None:
        for name, total in _totals(payload).items():
            shown_payload.setdefault(name, total)  # a truncated list has its true total already
    if document.get("part") and "node" in payload:  # an event that is rendered from a decision names a candidate
        shown_payload["node"] = None
    shown: Document = _EVENT(document) | {"payload": shown_payload}
    if "lacks_metrics" in payload:
        shown["message"] = LACKS_METRICS.format("(hidden)")
    if "sentence" in document:  # it was written from the whole payload, so it can name any node
        shown["sentence"] = sentence_of(shown["message"], shown_payload)
        shown["routine"] = is_routine(shown["level"], shown["message"], shown_payload)
    return shown


def _totals(payload: Document) -> Document:
    """Count the nodes whose names are hidden."""
    totals: Document = {"candidates_total": len(payload["candidates"])}
    for name in ("dropped", "would_drop"):
        if payload.get(name):
            totals[f"{name}_total"] = len(payload[name])
            totals[f"{name}_by_reason"] = Counter(drop["reason"] for drop in payload[name].values())
    return totals


# Why an instance is on its node

affinity_facts: Final = fields(
    *("verdict", "judged", "scored", "strategy", "ranked", "preferred", "required"),
    *("winners_total", "highest", "less_busy", "yielded", "yielded_to_pressure"),
    before=whole,
    constraints=whole,
    tiers=whole,
    shed=whole,
    winners=blank,
    expected=null,
    chosen=fields(
        *("node", "judged", "place", "over_target", "score", "neighbours"),
        dropped=blank,
        considered=fields("instance_uuid", "matched", "contribution", tags=whole),
    ),
)
why: Final = fields(
    *("instance", "node", "verdict", "decision", "decided_at", "placed_on", "previous_node", "demand_waived"),
    "sentences",  # the route has chosen the tenant's
    facts=affinity_facts,
    later=lambda later: later and event(later),
)
