"""Event filters and event lines.

A terminal gets sentences. A pipe and `--verbose` get the stored fields, with long lists and rules shortened.
"""

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final

from typer import Option

from fleet.cli.outcome import Misused
from fleet.cli.parsing.durations import age_or_date
from fleet.cli.parsing.flags import one_of
from fleet.cli.printing.output import GAP, Output, plain, printable
from fleet.cli.session import CliContext
from fleet.client.routes import without_none
from fleet.model.base.timestamps import format_duration, period_of

ITEMS_SHOWN_MAX: Final = 8
RULES_SHOWN_MAX: Final = 2
LEVELS: Final = ("info", "warning", "error")
IN_WORDS: Final = ("sentence", "routine")  # the fields that the API derives from the stored ones
LEVEL_STYLES: Final = {"warning": "yellow", "error": "red"}
CLOCK_CHARACTERS: Final = len("23:59:59")
PLACED: Final = "instance placed"
ROUTINE_STEPS: Final = (  # how their messages begin
    "started scheduling",
    "schedule inputs",
    "schedule initial",
    "schedule at stage",
    "schedule have",
    "schedule ordered",
    "schedule final",
    "schedule candidate admitted",
)


def _moment_option(description: str) -> Any:
    return Option(parser=age_or_date, metavar="AGE|DATE", help=description)


@dataclass(frozen=True, slots=True, kw_only=True)
class EventOptions:
    # `since` and `until` are each an age in seconds or a date. Typer takes no union.
    level: Annotated[str | None, Option(help="Only info, warning or error", autocompletion=lambda: LEVELS)] = None
    message: Annotated[str | None, Option(help="Only this message; a final * matches any ending")] = None
    since: Annotated[Any, _moment_option("From this age or date on: 30d, 2027-01-03 (UTC), 2027-01-03T14:30+01:00")] = (
        None
    )
    until: Annotated[Any, _moment_option("Up to this age or time, or to the end of this date")] = None
    limit: Annotated[int | None, Option(min=1, max=100_000, help="The number of newest events to show")] = None

    def query(self) -> dict[str, Any]:
        if self.level is not None:
            one_of("--level", self.level, LEVELS)
        if isinstance(self.since, int) and isinstance(self.until, int) and self.since < self.until:
            since = format_duration(self.since)
            until = format_duration(self.until)
            message = f"nothing is at most {since} old (--since) and at least {until} (--until)"
            raise Misused(message, f"swap them: --since {until} --until {since}")
        both_are_dates = isinstance(self.since, str) and isinstance(self.until, str)
        if both_are_dates and period_of(self.since).first_us > period_of(self.until).last_us:
            problem = f"--since {self.since} is later than --until {self.until}"
            raise Misused(problem, f"swap them: --since {self.until} --until {self.since}")
        query = without_none(level=self.level, message=self.message)
        for name, moment in without_none(since=self.since, until=self.until).items():
            query[name if isinstance(moment, str) else f"{name}_seconds"] = moment
        return query

    def conditions(self) -> dict[str, Any]:
        """Return `query` as the fields of the ledger's filter."""
        conditions = self.query()
        if "since" in conditions:
            conditions["since_us"] = period_of(conditions.pop("since")).first_us
        if "until" in conditions:
            conditions["until_us"] = period_of(conditions.pop("until")).last_us
        return conditions


def show_events(cli: CliContext, path: str, options: EventOptions, default_limit: int = 1000, **query: Any) -> None:
    """Print the newest events of the resource at `path`, oldest first."""
    limit = options.limit or default_limit
    events = cli.api.get_all(f"{path}/events", limit=limit + 1, newest_first="true", **options.query(), **query)
    if len(events) > limit:
        cli.output.text(f"… older events are left out: these are the newest {limit}; --limit shows more", style="dim")
    events = events[:limit][::-1]
    shows_steps = cli.output.is_verbose or options.message or query.get("scheduling") or not cli.output.is_human
    shown = events if shows_steps else _without_placement_steps(events)
    if cli.output.is_brief and not shows_steps:
        shown = [event for event in shown if not event["routine"]]
    print_events(cli.output, shown)
    if len(shown) < len(events):
        routine = "Routine events" if cli.output.is_brief else "The routine steps of placements"
        cli.output.text(f"{routine} are left out; --verbose shows them", style="dim")


def sentence(event: Mapping[str, Any]) -> str:
    """Prefer the API's words, which also cover the events of a later release. `fleet ctl` gives none."""
    if "sentence" in event:
        return str(event["sentence"])
    from fleet.sentences.events import sentence_of  # most commands print no event

    return sentence_of(event["message"], event["payload"])


def as_stored(event: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in event.items() if name not in IN_WORDS}


def _without_placement_steps(events: Sequence[Mapping[str, Any]]) -> Sequence[Mapping[str, Any]]:
    """A refused create keeps its steps, because they say why."""
    if not any(event["message"] == PLACED for event in events):
        return events
    return [event for event in events if event["level"] != "info" or not event["message"].startswith(ROUTINE_STEPS)]


def print_events(output: Output, events: Sequence[Mapping[str, Any]]) -> None:
    if not output.is_human or not events:
        output.listing(list(map(as_stored, events)), ("at", "level", "message", "payload"), title="events")
        return
    if output.is_brief:
        print_sentences(output, events, sentence)
        return
    for event in _under_days(output, events):
        _print_fields(output, event)


def print_sentences(
    output: Output, events: Sequence[Mapping[str, Any]], text_of: Callable[[Mapping[str, Any]], str]
) -> None:
    for event in _under_days(output, events):
        time = event["at"].partition("T")[2][:CLOCK_CHARACTERS]
        level = "" if event["level"] == "info" else f"[{event['level']}] "
        by = f" (by {event['payload']['by']})" if event["payload"].get("by") else ""
        line = printable(f"{time}{GAP}{level}{text_of(event)}{by}", keep="")
        output.text(line, style=LEVEL_STYLES.get(event["level"], ""), hang=len(time + GAP))


def _under_days(output: Output, events: Sequence[Mapping[str, Any]]) -> Iterator[Mapping[str, Any]]:
    """Yield the events, and print each day before its first one."""
    for day, group in itertools.groupby(events, lambda event: event["at"].partition("T")[0]):
        output.text(f"{day} (UTC)", style="dim")
        yield from group


def _print_fields(output: Output, event: Mapping[str, Any]) -> None:
    time = event["at"].partition("T")[2].removesuffix("Z")
    level = "" if event["level"] == "info" else f" [{event['level']}]"
    payload = event["payload"]
    # An empty list with a total is hidden or has expired, so "none" would be wrong.
    shown = [name for name in payload if payload[name] or not payload.get(f"{name}_total")]
    fields = "; ".join(_field(name, payload[name]) for name in shown)
    output.text(printable(f"{time}{level} {event['message']}{': ' if fields else ''}{fields}", keep=""))


def describe_rule(value: Any) -> str:
    """Return a placement rule as `any of (metal_server has rack=b, 3 more)`, or "" if `value` is not a rule."""
    match value:
        case {"any_of": list(rules)} | {"all_of": list(rules)} if len(value) == 1:
            more = [f"{len(rules) - RULES_SHOWN_MAX} more"] if len(rules) > RULES_SHOWN_MAX else []
            parts = ", ".join([*map(_nested, rules[:RULES_SHOWN_MAX]), *more])
            return f"{'any' if 'any_of' in value else 'all'} of ({parts})"
        case {"resource": resource, "operator": operator, "tags": dict(tags)}:
            within = f" within {value['within']}" if value.get("within") else ""
            return f"{resource} {operator} {' '.join(f'{key}={tag}' for key, tag in tags.items())}{within}"
    return ""


def _field(name: str, value: Any) -> str:
    if not isinstance(value, Mapping | list):
        return f"{name} {plain(value)}"
    items = map(_nested, value) if isinstance(value, list) else itertools.starmap(_entry, value.items())
    return f"{name}: {describe_rule(value) or _shorten(list(items)) or 'none'}"


def _entry(key: str, value: Any) -> str:
    match value:
        case {"reason": str(reason), **figures}:  # a dropped node
            return f"{key} {reason} {_nested(figures)}" if figures else f"{key} {reason}"
    return f"{key} {_nested(value)}"


def _nested(value: Any) -> str:
    if isinstance(value, Mapping):
        return describe_rule(value) or f"({', '.join(f'{name} {_nested(item)}' for name, item in value.items())})"
    return f"[{_shorten([_nested(item) for item in value])}]" if isinstance(value, list) else plain(value)


def _shorten(items: list[str]) -> str:
    more = len(items) - ITEMS_SHOWN_MAX
    return ", ".join(items[:ITEMS_SHOWN_MAX]) + (f", … {more} more, {len(items)} in all" if more > 0 else "")
