"""The flags that describe an instance: the same for `instance create` and `explain`; and a decision told to people."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from fleet.cli.durations import duration
from fleet.cli.guest_files import read_ssh_keys, read_user_data
from fleet.cli.outcome import Misused, reason
from fleet.cli.output import Form, Output
from fleet.cli.request_file import read_request
from fleet.cli.rule_words import is_rule, rule_words
from fleet.cli.session import CliContext
from fleet.cli.sizes import disk_gb, memory_mb
from fleet.config.plain_file import read_plain
from fleet.model.request import is_name

RANKED_SHOWN: Final = 10
DROPPED_SHOWN: Final = 10
# What a guest gets when only its image is said.
GUEST: Final = {"cpus": 1, "memory_mb": 1024, "disk_gb": 1}
LATER: Final = " (not supported yet)"  # a test holds it against what the service refuses
DIGITS_MAX: Final = 100  # of a plain number that the service may judge
MEMORY: Final = typer.Option(
    parser=memory_mb, metavar="SIZE", help="Such as 4G, 4Gi or '4 GB', all 4 GiB; a number alone is MiB"
)
DISK: Final = typer.Option(parser=disk_gb, metavar="SIZE", help="Such as 20G, 20Gi or '20 GB'; a number alone is GiB")


@dataclass(frozen=True, slots=True, kw_only=True)
class Asked:
    """What was typed of an instance. A field's annotation is its flag."""

    name: Annotated[str | None, typer.Argument(help="Its name")] = None
    file: Annotated[
        Path | None, typer.Option("--file", "-f", help="YAML: resources, placement, …; flags beat the file")
    ] = None
    cpus: Annotated[int | None, typer.Option(help="vCPUs; an image alone gets 1, 1G of memory and 1G of disk")] = None
    memory: Annotated[int | None, MEMORY] = None
    disk: Annotated[int | None, DISK] = None
    image: Annotated[str | None, typer.Option(help="The image it boots from; `fleet image list` shows them")] = None
    ssh_key: Annotated[
        list[str] | None,
        typer.Option(metavar="FILE|KEY", help="A public key that may log in, or a file of them; may be repeated"),
    ] = None
    user_data: Annotated[
        str | None, typer.Option(metavar="FILE", help="What cloud-init does at the first start: at most 64 KiB")
    ] = None
    network: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="A network it is on; may be repeated; else its node's first"),
    ] = None
    namespace: Annotated[str | None, typer.Option(help="For another namespace (admin only)")] = None
    node: Annotated[str | None, typer.Option(help="Only on this node")] = None
    label: Annotated[
        list[str] | None, typer.Option(metavar="K=V", help="Only on nodes with this label; may be repeated")
    ] = None
    tag: Annotated[list[str] | None, typer.Option(metavar="K[=V]", help="A tag it carries; may be repeated")] = None
    region: Annotated[str | None, typer.Option(help="Only in this region")] = None
    arch: Annotated[str | None, typer.Option(help="amd64 or arm64")] = None
    gpus: Annotated[int | None, typer.Option(help="GPUs, or MIG slices, of that kind")] = None
    gpu_kind: Annotated[str | None, typer.Option(help="Kind of GPU, such as A100")] = None
    gpu_profile: Annotated[str | None, typer.Option(help="MIG profile, such as 1g.10gb")] = None
    affinity: Annotated[
        str | None, typer.Option(metavar="FILE|JSON", help="Tags that neighbours must or should have")
    ] = None
    rules: Annotated[
        str | None, typer.Option(metavar="FILE|JSON", help="Rules over labels of nodes and tags of neighbours")
    ] = None
    strategy: Annotated[str | None, typer.Option(help="How the nodes that fit are ordered")] = None
    sleep_after: Annotated[
        int | None, typer.Option(parser=duration, metavar="DURATION", help="Sleep when idle for so long: 30min, 2h")
    ] = None
    wait_for_capacity: Annotated[
        int | None, typer.Option(parser=duration, metavar="DURATION", help="Wait for room so long" + LATER)
    ] = None
    external: Annotated[
        bool | None, typer.Option("--external", help="Only place it and hold its room: you make the machine yourself")
    ] = None


def shell_of(ctx: typer.Context) -> CliContext:
    """What the callback of the application left for every command."""
    found = ctx.find_object(CliContext)
    assert found is not None, "the application's callback runs first"
    return found


def uuid_of(text: str, what: str) -> str:
    """The uuid that was typed; a name in its place is wrong usage.

    Raises:
        Misused: it cannot be one.
    """
    if not all(character in "0123456789abcdefABCDEF-" for character in text) or not text:
        raise Misused(f"{text!r} is not a uuid", f"`fleet {what} list` shows them")
    return text


def instance_path(text: str) -> str:
    """Return the path of the instance that was typed, by its uuid or its name: the service finds it.

    Raises:
        Misused: it cannot be either.
    """
    if not is_name(text):
        raise Misused(f"{text!r} is neither a uuid nor a name", "`fleet instance list` shows them")
    return f"/instances/{text}"


def body_of(asked: Asked) -> dict[str, Any]:
    """The body of `POST /instances`: the file's, with what was typed on top. The service judges it."""
    body = read_request(asked.file) if asked.file else {}
    typed: dict[str, Any] = {
        "name": asked.name,
        "namespace": asked.namespace,
        "cpus": asked.cpus,
        "memory_mb": asked.memory,
        "disk_gb": asked.disk,
        "image": asked.image,
        "user_data": None if asked.user_data is None else read_user_data(asked.user_data),
        "networks": asked.network or None,
        "region": asked.region,
        "arch": asked.arch,
        "gpus": asked.gpus,
        "gpu_kind": asked.gpu_kind,
        "gpu_profile": asked.gpu_profile,
        "affinity": _document(asked.affinity, "--affinity"),
        "placement_rules": _document(asked.rules, "--rules"),
        "strategy": asked.strategy,
        "sleep_after_idle_seconds": asked.sleep_after,
        "wait_for_capacity_seconds": asked.wait_for_capacity,
        "external": asked.external,
    }
    body |= {name: value for name, value in typed.items() if value is not None}
    if asked.ssh_key:
        body["ssh_keys"] = list(dict.fromkeys(key for given in asked.ssh_key for key in read_ssh_keys(given)))
    if asked.tag:
        body["tags"] = pairs(asked.tag, "--tag", bare=True)
    placement = dict(body.get("placement", {}))
    if asked.node is not None:
        placement["node"] = asked.node
    if asked.label:
        placement["labels"] = pairs(asked.label, "--label", bare=False)
    if placement:
        body["placement"] = placement
    if body.get("image"):
        body = {**GUEST, **body}
    _require(body, from_file=asked.file is not None)
    return body


def vars_of(asked: Asked) -> dict[str, Any]:
    """What was typed, by flag."""
    return {item.name: getattr(asked, item.name) for item in fields(asked)}


def show_decision(shell: CliContext, decision: Mapping[str, Any]) -> None:
    """Print an explained decision: its sentence, the first of the ranked nodes, and why the others are out."""
    output = shell.output
    if output.form is Form.JSON:
        output.json(decision)
        return
    if output.form is Form.SIMPLE:
        output.lines(_simple_lines(decision))
        return
    output.say(decision["summary"], style="bold")
    refuses = (decision.get("charged_to") or {}).get("refuses")
    if refuses:
        output.say(f"But {refuses['detail']} ({refuses['code']}).")
    tell_remedies(output, decision)
    ranked = decision["ranked"][:RANKED_SHOWN]
    if ranked:
        output.say("")
        rows = [{"place": at + 1, "node": name, "weight": decision["weights"][name]} for at, name in enumerate(ranked)]
        output.listing(rows, ("place", "node", "weight"))
        if len(decision["ranked"]) > RANKED_SHOWN:
            output.say(f"… and {len(decision['ranked']) - RANKED_SHOWN} more; --json has them all")
    dropped = _dropped(decision)
    if dropped:
        output.say("\nNot on:")
        output.listing(dropped[:DROPPED_SHOWN], ("node", "stage", "reason", "figures", "also"))
        if len(dropped) > DROPPED_SHOWN:
            output.say(f"… and {len(dropped) - DROPPED_SHOWN} more; --json has them all")


def _simple_lines(decision: Mapping[str, Any]) -> list[str]:
    """Return the ranked nodes; a refusal as its code and what goes with it, a line each."""
    if decision["outcome"] == "refused":
        told = ("outcome", "code", "stage", "transient", "summary")
        return [f"{name},{'' if decision[name] is None else decision[name]}" for name in told]
    return ["node,weight", *(f"{name},{decision['weights'][name]}" for name in decision["ranked"])]


def tell_remedies(output: Output, decision: Mapping[str, Any]) -> None:
    """Print what would help, the smallest change first; where nobody looked for it, the nearest thing that is known."""
    lines = remedy_lines(decision)
    if lines:
        output.say("What would help:")
    elif decision.get("remedy"):
        output.say(f"What would help: {decision['remedy']}")
    for line in lines:
        output.say(f"  {line}")


def remedy_lines(document: Mapping[str, Any]) -> list[str]:
    """Return the remedies of a refusal as sentences; an answer of another version may have none."""
    found = document.get("remedies") or []
    told = [one for one in found if isinstance(one, Mapping) and "text" in one]
    return [f"{one['text']}{' (an operator can)' if one.get('by') == 'operator' else ''}" for one in told]


def _dropped(decision: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return a row for each dropped node: the first stage that drops it, why, and which others would too."""
    rows: dict[str, dict[str, Any]] = {}
    for stage in decision["stages"]:
        for name, why in stage["dropped"].items():
            if name in rows:
                rows[name]["also"].append(stage["name"])
                continue
            figures = {key: _short(value) for key, value in why.items() if key != "reason"}
            why_not = why.get("reason", "")
            rows[name] = {"node": name, "stage": stage["name"], "reason": why_not, "figures": figures, "also": []}
    return list(rows.values())


def _short(value: Any) -> Any:
    return rule_words(value) if is_rule(value) else value


def _require(body: Mapping[str, Any], *, from_file: bool) -> None:
    flags = {"cpus": "--cpus", "memory_mb": "--memory"}
    missing = [flag for name, flag in flags.items() if name not in body]
    if missing and not from_file:
        raise Misused(f"missing: {' and '.join(missing)}", "for example --cpus 2 --memory 4G --disk 20G")


def pairs(given: list[str], flag: str, *, bare: bool) -> dict[str, str]:
    found: dict[str, str] = {}
    for text in given:
        key, equals, value = text.partition("=")
        if not key or not (equals or bare):
            raise Misused(f"{flag} {text!r}: write {flag} key=value")
        if found.get(key, value) != value:
            raise Misused(f"{flag} gives {key} two values: {found[key]!r} and {value!r}")
        found[key] = value
    return found


def _document(given: str | None, flag: str) -> Any:
    if given is None:
        return None
    text, source = given, "it"
    if not given.lstrip().startswith(("{", "[")):
        source = given
        try:
            text = Path(given).read_text(encoding="utf-8")
        except (OSError, UnicodeError, ValueError) as error:
            raise Misused(f"{flag}: {given!r} is neither JSON nor a file that can be read: {reason(error)}") from None
    try:
        return read_plain(text, json_form=True)
    except ValueError as error:
        raise Misused(f"{flag}: {source} is not JSON, or not plain: {error}") from None
