"""Removes the names and figures of nodes from an API document, for SHOW_NODES_TO_TENANTS=false.

Counts and reasons stay, and so do the names of the nodes that the tenant's own instance was placed on.
"""

import re
from collections import Counter
from typing import Any

from fleet.placement.explain.affinity_answer import affinity_sentences
from fleet.services.scheduling import walk_events

# These hold the tenant's own input or counts, so a key inside them may have any name.
_VERBATIM = re.compile(r"shape|labels|metadata|counts|before|mapped_to|(requested_)?(tags|affinity)")
_NODE_COLLECTIONS = re.compile(
    r"ranked|kept|dropped|would_drop|flagged|winners|left_out|weights|figures|denials|walk|by_affinity"
    r"|(load_shed_)?candidates|(affinity|load|order)_detail|(requested_)?destinations"
)
_NODE_VALUES = re.compile(r"first|expected|preflight|lowest_load|node_used_\w+|node_expected_demand")
_OTHER_NODE_EVENTS = {walk_events.DENIED, walk_events.REFUSED, walk_events.LOCKED, walk_events.RULE_BROKEN}
# Summaries are stored as text, also by older versions. Only wording that is known to name no node is kept.
_SAFE_CODES = re.compile(r"claim_exceeded|placement_busy|labels_unmatched|no_(gpu_)?nodes|unknown_image|node_not_found")
_SAFE_CLAUSES = re.compile(
    r"(?:^|; |is first of )((?:0 of \d+ nodes fit|dropped|all \d+ candidates refused at the capacity guard): [\w ,]+"
    r"|the failure reserve .*|the cluster without its failure reserve has no room"
    r"|\d+ of \d+ nodes(?=:| fit)|the cluster's unclaimed side has no room.*|networks: .*|image \S+ needs a disk .*)"
)
# The sentences of `why` that name no node, or only one that the instance was placed on.
_SAFE_SENTENCES = (
    "It was redirected",
    "Only counts",
    "No candidate under",
    "The result for",
    "A move to",
    "A resize on",
    "It is deleted",
)


def hide_nodes(document: Any) -> Any:
    """Return a copy of a JSON value without the names and figures of nodes."""
    if isinstance(document, list):
        return [hide_nodes(item) for item in document]
    if not isinstance(document, dict):
        return document
    result = {key: _hide_field(key, value, document) for key, value in document.items()}
    if document.get("candidates") is not None:  # an event; it has totals already if its lists were truncated
        result.setdefault("candidates_total", len(document["candidates"]))
        for key in filter(document.get, ("dropped", "would_drop")):
            result.setdefault(f"{key}_total", len(document[key]))
            result.setdefault(f"{key}_by_reason", Counter(drop["reason"] for drop in document[key].values()))
    if "ranked_total" in document:  # a decision's record
        result["dropped"] = {stage: dict.fromkeys(reasons, ()) for stage, reasons in document["counts"].items()}
    result.pop("remedy", None)
    if "nodes_with_room" in result:
        result |= {"items": [], "next_cursor": None}
    if result.get("message") in _OTHER_NODE_EVENTS:
        result["payload"]["node"] = None
    return result


def _hide_field(key: str, value: Any, parent: dict[str, Any]) -> Any:
    if value is None or _NODE_VALUES.fullmatch(key):
        return None
    if _NODE_COLLECTIONS.fullmatch(key) and isinstance(value, list | dict):
        return type(value)()
    is_refusal = "code" in parent and ("transient" in parent or "decision" in parent)
    if key == "summary" or (is_refusal and key in {"detail", "message"}):
        return hide_in_summary(value, parent["code"] or parent["outcome"])
    if key == "message":
        return re.sub(r"^schedule candidate \S+ lacks", "schedule candidate (hidden) lacks", value)
    if key in {"placement", "requested_placement"}:  # the admin may have named the destination of a move
        return {name: item for name, item in value.items() if name != "node"}
    is_of_node = parent.get("failing_stage") not in {None, "claim", "cluster"}
    if key == "dimensions" and is_of_node and isinstance(value, list):
        return [{"dimension": figure["dimension"], "exceeded": figure["exceeded"]} for figure in value]
    if key == "remedies":
        return [
            {**remedy, "node": None, "text": re.sub(r": then [^:]*$", ".", remedy["text"])}
            for remedy in value
            if not any("node" in change or change.get("field") == "destinations" for change in remedy["change"])
        ]
    if key == "sentences" and parent["facts"]:
        return _hide_in_why(value, parent["facts"])
    return value if _VERBATIM.fullmatch(key) else hide_nodes(value)


def hide_in_summary(summary: str, code: str) -> str:
    if _SAFE_CODES.fullmatch(code):
        return summary
    clauses = [re.sub(r"^\d+ of \d+ nodes$", r"\g<0> fit", clause) for clause in _SAFE_CLAUSES.findall(summary)]
    return "; ".join([code, *clauses])


def _hide_in_why(sentences: list[str], facts: dict[str, Any]) -> list[str]:
    chosen, *rest = sentences  # the first sentence names only the instance's own node
    result = [chosen, *affinity_sentences(hide_nodes(facts))]
    if facts["expected"] and facts["expected"] != facts["chosen"]:
        result.append("Only the admin can see the result for the expected node.")
    return result + [sentence for sentence in rest if sentence.startswith(_SAFE_SENTENCES)]
