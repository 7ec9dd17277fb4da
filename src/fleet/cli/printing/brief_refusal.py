"""A refusal for lack of capacity or of a suitable node, in at most ten lines of a terminal."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from fleet.cli.printing.output import abridge, wrap
from fleet.client import Remedy
from fleet.model.capacity.resources import noun_of
from fleet.model.spelling import did_you_mean
from fleet.sentences.plain_words import in_plain_words

LINES_MAX: Final = 10
WIDTH_MIN: Final = 72  # a narrower terminal gets more lines, so that it loses no remedy
CAUSE_LINES_MAX: Final = 5
HEADING: Final = "What would help:"


def is_refused_placement(problem: Mapping[str, Any]) -> bool:
    if problem.get("code") == "claim_capacity":
        return True
    return "transient" in problem and problem.get("code") != "invalid_request"


def brief_lines(
    document: Mapping[str, Any], message: str, width: int, *, hints: Sequence[str] = (), has_verbose: bool = True
) -> list[str]:
    """`document` is a problem or a dry run. Its `message` is reworded if it has no `brief`, as after a guard."""
    roomy_width = max(width, WIDTH_MIN)
    cause = _cause(document, message)
    remedies = [f"- {remedy}" for remedy in (*_remedies(document), *hints)]
    lines = _cut(wrap(cause, roomy_width, hang=0), CAUSE_LINES_MAX if remedies else LINES_MAX - 1)
    room = LINES_MAX - 1  # one line is for the footer, or for the caller's title
    left_out = 0
    if remedies:
        lines.append(HEADING)
        lines += _cut(wrap(remedies[0], roomy_width), room - len(lines))
    for remedy in remedies[1:]:
        wrapped = wrap(remedy, roomy_width)
        if len(lines) + len(wrapped) <= room:
            lines += wrapped
        else:
            left_out += 1
    if has_verbose:
        more = f" and {left_out} more {'remedy' if left_out == 1 else 'remedies'}" if left_out else ""
        lines.append(f"Add --verbose for the details{more}.")
    return lines


def _cause(document: Mapping[str, Any], message: str) -> str:
    if brief := document.get("brief"):
        cause = " ".join(filter(None, (brief["cause"], brief["closest"])))
        suggested = did_you_mean(document.get("nearest") or ())
        return cause.removesuffix(".") + suggested if suggested else cause
    if message == document.get("code"):  # all else is hidden from this tenant
        short = [noun_of(figure["dimension"]) for figure in document.get("dimensions", ()) if figure["exceeded"]]
        message = f"the node is short of {' and '.join(short)}" if short else document.get("title", message)
    text = in_plain_words(message)
    return text[:1].upper() + text[1:] + ("" if text.endswith((".", "?")) else ".")


def _remedies(document: Mapping[str, Any]) -> list[str]:
    """The best remedy for each of the caller, an operator and time comes first, because the last may not be shown."""
    remedies = [Remedy.of(remedy) for remedy in document.get("remedies") or ()]
    best: dict[str, str] = {}
    for remedy in remedies:
        best.setdefault(remedy.by, str(remedy))
    texts = list(dict.fromkeys([*best.values(), *map(str, remedies)]))
    if room := document.get("make_room"):
        first, *others = room["moves"]
        moved = "{namespace}/{name} from {from} to {to}".format_map(first)
        texts.insert(
            0, f"Create it with --make-room, which moves {moved}{f', and {len(others)} more' if others else ''}."
        )
    if nodes := document.get("nodes_with_room"):
        texts.insert(1, f"Migrate it first: there is room on {abridge(nodes, 2)}. (needs the admin)")
    return texts


def _cut(lines: list[str], limit: int) -> list[str]:
    if len(lines) <= limit:
        return lines
    return [*lines[: limit - 1], lines[limit - 1].rpartition(" ")[0] + " …"]
