"""The filters and the table of `fleet audit` and `fleet ctl audit`."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.instances.names import is_uuid
from fleet.cli.monitoring.event_text import EventOptions, as_stored, print_sentences, sentence
from fleet.cli.outcome import Misused
from fleet.cli.printing.output import Output, OutputFormat, plain
from fleet.model.base.short_ids import is_short_id, shortened
from fleet.model.spelling import suggestion

OBJECT_TYPES: Final = (
    *("instance", "node", "namespace", "claim", "cluster"),
    *("snapshot", "key", "person", "group", "image", "network", "setting"),
)
HUMAN_COLUMNS: Final = ("at", "by", "object", "message", "change")
COLUMNS: Final = ("at", "by", "object_type", "object_id", "level", "message", "change")
CSV_COLUMNS: Final = (*COLUMNS, "instance_name", "sentence")
ROWS_DEFAULT: Final = 100
SIGN_IN_MESSAGES: Final = "sign*"  # `signed in`, `sign-in refused` and the sign-outs


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditOptions(EventOptions):
    name: Annotated[str, Argument(metavar="[NAME]", help="Any object with this name or uuid, also a deleted one")] = ""
    target: Annotated[str, Option("--object", metavar="TYPE[:ID]", help="Such as node:hv1, key:ci/bot, claim")] = ""
    by: Annotated[str, Option(help="Only this author: system/ops, ann@example.com, 'ci/' (any key), 'ctl:*'")] = ""
    everything: Annotated[bool, Option("--all", help="Include sign-ins, and events without an author")] = False
    sign_ins: Annotated[bool, Option("--sign-ins", help="List sign-ins, also refused ones, and sign-outs instead")] = (
        False
    )

    def query(self) -> dict[str, Any]:
        query = EventOptions.query(self)
        if self.sign_ins and self.message:
            raise Misused("--sign-ins cannot be combined with --message")
        return {**query, "message": SIGN_IN_MESSAGES} if self.sign_ins else query

    @property
    def rows_max(self) -> int:
        return self.limit or ROWS_DEFAULT

    def subject(self) -> tuple[str, str]:
        """Return the type and the id of the object. Each may be empty."""
        kind, _, key = self.target.partition(":")
        if key and self.name:
            raise Misused(f"name either {self.name} or --object {self.target}")
        key = key or self.name
        if kind and kind not in OBJECT_TYPES:
            problem = f"--object {self.target!r}: write one of {', '.join(OBJECT_TYPES)}, or for example instance:web"
            raise Misused(problem + suggestion(kind, OBJECT_TYPES))
        if kind == "claim" and key and not (is_uuid(key) or is_short_id(key)):
            raise Misused(f"--object {self.target!r}: {key!r} is not a uuid", "for all claims: --object claim")
        return kind, key


def print_audit(output: Output, events: Sequence[Mapping[str, Any]], limit: int) -> None:
    """`events` are newest first. One more than `limit` shows that there are older ones."""
    has_more = len(events) > limit
    events = events[:limit]
    if output.is_json:
        output.json({"items": list(map(as_stored, events)), "more": has_more})
    elif output.is_brief and events:
        print_sentences(output, events, lambda event: f"{_short_subject(event)}{sentence(event)}")
    elif output.form is OutputFormat.CSV:
        output.listing([{**_row(event), "sentence": sentence(event)} for event in events], CSV_COLUMNS)
    else:
        output.listing(list(map(_row, events)), HUMAN_COLUMNS if output.is_human else COLUMNS, title="events")
    if has_more:
        output.text(f"… and older ones; --limit shows more than these {limit}", style="dim")


def _short_subject(event: Mapping[str, Any]) -> str:
    kind = event["object_type"]
    if kind == "cluster":
        return ""
    if event.get("instance_name"):  # a name can be used again
        return f"instance {event['instance_name']} ({shortened(event['object_id'])}): "
    return f"{kind} {shortened(event['object_id']) if kind in {'instance', 'claim'} else event['object_id']}: "


def _row(event: Mapping[str, Any]) -> dict[str, Any]:
    subject = (event["object_type"], event.get("instance_name"), event["object_id"])
    return {**event, "object": " ".join(filter(None, subject)), "change": "; ".join(_changes(event["payload"]))}


def _changes(payload: Mapping[str, Any]) -> Iterator[str]:
    """Yield each change as `name: old to new`, then the remaining fields."""
    handled = {"by", "old", "new", "from", "to", "old_is_default", "new_is_default"}
    rest = {name: value for name, value in payload.items() if name not in handled and value not in (None, [], {})}
    match payload:
        case {"old": dict(old), "new": dict(new)}:
            yield from (f"{name}: {plain(old.get(name))} to {plain(new.get(name))}" for name in old | new)
        case {"old": old, "new": new}:
            yield f"{rest.pop('key', 'value')}: {plain(old)} to {plain(new)}"
    if "from" in payload and "to" in payload:
        yield f"{plain(payload['from'])} to {plain(payload['to'])}"
    yield from (f"{name} {plain(value)}" for name, value in rest.items())
