"""The program `fleet`: global options, command lookup and error reporting."""

import copy
import errno
import os
import pkgutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from typer import Option
from typer.core import TyperCommand
from typer.models import CommandInfo

import fleet
from fleet.cli.outcome import DONE, INTERRUPTED, REFUSED, UNREACHABLE, USAGE, CliRefusal, Misused, Unexpected
from fleet.cli.parsing.flags import CommandGroup, Commands, NoArgsIsHelpError, UsageError, describe_usage_error
from fleet.cli.parsing.global_options import GLOBAL_FLAGS, GLOBAL_OPTIONS, is_given
from fleet.cli.printing.encodings import make_lenient
from fleet.cli.printing.output import ERROR_PREFIX, Output, OutputFormat, console, print_error, terminal_width
from fleet.cli.printing.refusal_text import REFUSALS, remedy_lines, reworded
from fleet.cli.session import CliContext
from fleet.client import ApiTooOld, InvalidArgument, MissingKey, Unreachable, UntrustedCertificate
from fleet.client.credentials import URL_DEFAULT, names_key
from fleet.client.errors import reason
from fleet.client.stored_login import LoginFile
from fleet.model.errors import DatabaseUnavailable, FleetError, InvalidRequest
from fleet.model.spelling import did_you_mean
from fleet.names import SYSTEM
from fleet.sentences.plain_words import in_plain_words

COMMANDS: Final = {
    "instance": ("cli.commands.instance:app", "Create, inspect and control instances (alias: environment)."),
    "snapshot": ("cli.commands.snapshot:app", "Keep copies of instances' disks on the control plane."),
    "image": ("cli.commands.image:app", "Manage the images that instances boot from."),
    "network": ("cli.commands.network:app", "Manage who may join a network, and which addresses guests get."),
    "storage": ("cli.commands.storage:app", "Find and purge leftover disks and files (admin only)."),
    "node": ("cli.commands.node:app", "Register, inspect and cordon nodes (alias: host)."),
    "namespace": ("cli.commands.namespace:app", "Manage namespaces, which own instances. `system` is the admin."),
    "key": ("cli.commands.key:app", "Manage the API keys of a namespace."),
    "grant": ("cli.commands.grant:app", "Give people and groups a role in a namespace (admin only)."),
    "identity-provider": ("cli.commands.identity_provider:app", "Name the provider for sign-in (admin only)."),
    "quota": ("cli.commands.quota:app", "Limit what a namespace may use, without reserving it."),
    "claim": ("cli.commands.claim:app", "Reserve cluster capacity for a namespace (admin only)."),
    "operation": ("cli.commands.operation:app", "Inspect, retry and cancel operations on nodes."),
    "task": ("cli.commands.task:app", "Follow and cancel drains, evacuations and rebalancing runs."),
    "rebalance": ("cli.commands.rebalance:rebalance", "Move instances from fuller nodes to emptier ones."),
    "maintenance": ("cli.commands.maintenance:app", "Empty nodes in waves, to patch and reboot them."),
    "rules": ("cli.commands.rules:app", "Check whether the constraints of instances hold."),
    "decision": ("cli.commands.decision:app", "Inspect stored placement decisions."),
    "explain": ("cli.commands.placement:explain", "Show where an instance would be placed, and why."),
    "status": ("cli.commands.status:status", "Show troubles, and whether the fleet could lose a host (admin only)."),
    "login": ("cli.commands.login:login", "Sign in through the identity provider."),
    "logout": ("cli.commands.login:logout", "End the login, or the token of the key."),
    "audit": ("cli.commands.audit:audit", "List who has changed what (admin only)."),
    "notify": ("cli.commands.notify:app", "Test the notifications, and mute a condition (admin only)."),
    "capacity": ("cli.commands.placement:capacity", "Show how many more instances fit, or check the loss of a node."),
    "resources": ("cli.commands.resources:resources", "Show the free capacity of each node and of the cluster."),
    "top": ("cli.commands.top:top", "Show the busiest and the most starved guests."),
    "ansible": ("cli.commands.ansible:app", "Install the Ansible collection."),
    "config": ("cli.commands.config:app", "Show and check this machine's configuration."),
    "ctl": ("cli.commands.ctl:app", "Manage cluster settings and the ledger from a control host."),
    "terraform": ("cli.commands.terraform:app", "Install the provider for Terraform and OpenTofu."),
    "decide": ("cli.commands.decision:decide", "Make a placement decision from files, without a service."),
    "replay": ("loadtest.commands:replay", "Replay a recorded trace through the API."),
    "simulate": ("loadtest.commands:simulate", "Compare placement strategies offline, or on past requests."),
    "demo": ("loadtest.dev:demo", "Run a complete example on an embedded control plane."),
    "run": ("trial.devmode:run", "Start an embedded control plane and keep it running."),
    "power": ("trial.devmode:power", "Switch a real host of `fleet run` off or on."),
}
"""Each command's location below `fleet`, and its summary."""
SUBCOMMANDS: Final = {"claim": ["loadtest.exercise.command:exercise"]}
"""The subcommands that live in a higher layer than their group."""
SHORTCUTS: Final = {
    ("instance", "list"): "cli.commands.instance_reading:list_instances",
    ("instance", "show"): "cli.commands.instance_reading:show",
}
"""The subcommands that run without importing the module of their group, which registers them too."""
ALIASES: Final = {"environment": "instance", "host": "node"}
STANDALONE: Final = frozenset({"replay", "decide"})
"""These commands have their own options with the names of the global ones."""
WRITE_ERRORS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF})


class LazyCommands(Commands):
    """Holds a placeholder for each command until it is used, so that help and completion import little."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.commands = {name: TyperCommand(name, help=summary) for name, (_, summary) in COMMANDS.items()}

    def load(self, name: str, next_word: str = "") -> None:
        """If `next_word` names a subcommand, leave out the others: typer takes long to build their options."""
        location, summary = COMMANDS[name]
        target: Any
        if (name, next_word) in SHORTCUTS:
            target = CommandGroup()
            target.command(next_word)(pkgutil.resolve_name(f"fleet.{SHORTCUTS[name, next_word]}"))
        else:
            target = pkgutil.resolve_name(f"fleet.{location}")
        parent = CommandGroup()
        if isinstance(target, typer.Typer):
            group = copy.copy(target)  # the module's own group stays as it is, so that loading can be repeated
            group.registered_commands = list(target.registered_commands)
            for subcommand in SUBCOMMANDS.get(name, ()):
                group.command()(pkgutil.resolve_name(f"fleet.{subcommand}"))
            named = [command for command in group.registered_commands if _name_of(command) == next_word]
            if named:
                group.registered_commands = named
                group.registered_groups = []
            parent.add_typer(group, name=name, help=summary)
        else:
            parent.command(name)(target)
        self.commands.update(typer.main.get_group(parent).commands)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        name = ALIASES.get(args[0], args[0])
        if name in COMMANDS:
            self.load(name, args[1] if len(args) > 1 else "")
        return super().resolve_command(ctx, [name, *args[1:]])

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Move the global options to the front, where the parser expects them."""
        front: list[str] = []
        rest: list[str] = []
        words = iter(args)
        for word in words:
            if word == "--" or args[0] in STANDALONE:
                rest += [word, *words]
            elif word in GLOBAL_OPTIONS and (value := next(words, None)) is not None:
                front += [word, value]
            elif word in GLOBAL_OPTIONS and not ctx.resilient_parsing:
                ctx.fail(f"{word} needs a value")
            elif word in GLOBAL_FLAGS or word.partition("=")[0] in GLOBAL_OPTIONS:
                front.append(word)
            else:
                rest.append(word)
        return super().parse_args(ctx, rest if rest[:1] == ["help"] else front + rest)


def _name_of(command: CommandInfo) -> str:
    assert command.callback is not None
    return command.name or typer.main.get_command_name(command.callback.__name__)


app = CommandGroup(LazyCommands)


def _print_version(requested: bool) -> None:
    if requested:
        print(f"fleet {fleet.__version__}")
        raise typer.Exit


@app.callback(
    epilog="--json, --simple, --csv, --verbose, --url, --key-file, --ca-file and --as work anywhere in a command."
)
def global_options(
    ctx: typer.Context,
    *,
    url: Annotated[
        str, Option(help="The URL of the service, or several with commas", envvar="FLEET_URL")
    ] = URL_DEFAULT,
    namespace: Annotated[str, Option("--as", help="The namespace to log in to", envvar="FLEET_NAMESPACE")] = SYSTEM,
    key_file: Annotated[
        Path | None, Option("--key-file", "--admin-key-file", help="The API key; default: FLEET_KEY or FLEET_KEY_FILE")
    ] = None,
    ca_file: Annotated[
        str | None, Option(metavar="PATH", help="The CA of an https URL; default: the system's", envvar="FLEET_CA_FILE")
    ] = None,
    as_json: Annotated[bool, Option("--json", help="Print JSON")] = False,
    simple: Annotated[bool, Option("--simple", help="Print comma-separated lines for shell scripts")] = False,
    as_csv: Annotated[bool, Option("--csv", help="Print CSV for spreadsheets")] = False,
    verbose: Annotated[
        bool, Option("--verbose", help="Show every field, event and detail of a refusal, as a pipe gets them")
    ] = False,
    version: Annotated[bool, Option("--version", help="Print version", callback=_print_version, is_eager=True)] = False,
) -> None:
    """Place instances on nodes, explain the placements and operate the cluster."""
    if as_csv and (as_json or simple):
        raise Misused("--csv cannot be combined with --json or --simple")
    form = (
        OutputFormat.JSON
        if as_json
        else OutputFormat.SIMPLE
        if simple
        else OutputFormat.CSV
        if as_csv
        else OutputFormat.HUMAN
    )
    is_url_given = is_given(ctx, "url")
    is_namespace_given = is_given(ctx, "namespace")
    login = None if names_key(key_file, os.environ) else LoginFile(os.environ).find(url if is_url_given else None)
    if login is not None:
        url = url if is_url_given else login.url
        namespace = namespace if is_namespace_given else login.namespace
    ctx.obj = CliContext(
        output=Output(form, verbose=verbose),
        url=url.rstrip("/"),
        namespace=namespace,
        key_file=key_file,
        environ=os.environ,
        ca_file=ca_file,
        is_url_given=is_url_given,
        is_namespace_given=is_namespace_given,
    )
    ctx.call_on_close(ctx.obj.close)


def main() -> None:
    sys.exit(run(sys.argv[1:]))


def ctl_main() -> None:
    sys.exit(run(["ctl", *sys.argv[1:]]))


def run(arguments: Sequence[str]) -> int:
    """Run one command and return its exit code."""
    # Python sets a closed stream (`>&-`) to None.
    sys.stdout, sys.stderr = (stream or Path(os.devnull).open("w") for stream in (sys.stdout, sys.stderr))  # noqa: SIM115
    make_lenient(sys.stdout)
    make_lenient(sys.stderr)
    try:
        code = typer.main.get_command(app)(args=arguments, prog_name="fleet", standalone_mode=False)
        sys.stdout.flush()  # At interpreter exit, a full disk would print a traceback.
    except UsageError as error:
        if isinstance(error, NoArgsIsHelpError):  # A group without a command raises its help text.
            console(error=True).print(str(error))
            return USAGE
        return report_error(describe_usage_error(error, arguments), as_json="--json" in arguments)
    except SystemExit as end:  # Completion exits this way.
        code = end.code
    except KeyboardInterrupt:
        return INTERRUPTED
    except Exception as error:  # noqa: BLE001  # users get a message, never a traceback
        return report_error(error, as_json="--json" in arguments, verbose="--verbose" in arguments)
    return code if isinstance(code, int) else DONE


def report_error(error: Exception, *, as_json: bool, verbose: bool = False) -> int:
    """Print the error and return its exit code."""
    if isinstance(error, OSError) and error.errno in {errno.EPIPE, *WRITE_ERRORS}:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if error.errno == errno.EPIPE:  # as in `fleet … | head`
            return DONE
        print_error(f"the output could not be written: {reason(error)}")
        return REFUSED
    error = _in_terms_of_the_command(error)
    status = REFUSED
    message = getattr(error, "operator_message", str(error))
    if isinstance(error, FleetError):  # of a command that runs the services itself
        message += did_you_mean(error.extra.get("nearest") or ())
    hint = ""
    document = None
    code = getattr(error, "code", "unexpected")
    if isinstance(error, CliRefusal):
        document = error.document
        message, hint = _refusal_text(error, None if verbose else terminal_width(sys.stderr))
    elif isinstance(error, Misused):
        status = USAGE
        code = "usage"
        hint = error.hint
    elif isinstance(error, Unreachable):
        status = UNREACHABLE
        code = "unreachable"
        message = error.message
        hint = "\n".join(error.hints)
        if isinstance(error, UntrustedCertificate):
            hint = "name its CA with --ca-file or FLEET_CA_FILE"
    elif isinstance(error, DatabaseUnavailable):
        status = UNREACHABLE
        code = "unreachable"
    elif isinstance(error, InvalidRequest):
        message = error.detail
        document = {"code": code, "detail": error.detail, **error.extra}
    elif type(error).__module__.startswith("sqlalchemy."):
        from fleet.ledger.db.driver_errors import in_words

        document = {"code": "database", "detail": in_words(error)}
        message = f"the database refused: {document['detail']}"
        hint = "check DATABASE_URL; `fleet ctl migrate-db` creates the tables"
    elif not isinstance(error, FleetError | Unexpected):
        message = f"internal error: {type(error).__name__}: {error}"
        hint = "please report it with the command line"
        as_json = False
    if as_json:
        try:
            Output(OutputFormat.JSON).json(document or {"code": code, "detail": message})
            sys.stdout.flush()
        except OSError as write_error:
            report_error(write_error, as_json=False)
    else:
        print_error(message, hint)
    return status


def _refusal_text(refusal: CliRefusal, brief_width: int | None) -> tuple[str, str]:
    """Return the message and the hint. Without a width, they have every detail."""
    from fleet.cli.printing.brief_refusal import brief_lines, is_refused_placement

    document = refusal.document
    message = str(refusal)
    if brief_width and is_refused_placement(document):
        return "\n".join(brief_lines(document, message, brief_width - len(ERROR_PREFIX), hints=refusal.hints)), ""
    footer = document.get("code") or ""
    if footer == "unauthenticated" and "ended_by" not in document:  # which only a person's session has
        footer += "; check --as (FLEET_NAMESPACE) and the key"
    if document.get("decision_id"):
        footer += f"; fleet decision show {document['decision_id']}"
    hint = "\n".join([*remedy_lines(document), *refusal.hints, footer])
    return in_plain_words(message) if brief_width else message, hint


def _in_terms_of_the_command(error: Exception) -> Exception:
    if isinstance(error, UnicodeEncodeError):  # Arguments that are not UTF-8 contain lone surrogates.
        return Misused(f"{ascii(error.object)[:80]} is not text in UTF-8")
    if isinstance(error, MissingKey):
        ways = "run `fleet login`, or give one with --key-file FILE, FLEET_KEY=… or FLEET_KEY_FILE=FILE"
        return Misused(error.message, f"{ways}; {error.hints[-1]}")
    if isinstance(error, ApiTooOld):
        return CliRefusal({"code": "api_too_old", "detail": error.message}, hints=error.hints)
    if isinstance(error, InvalidArgument):
        return Misused(error.message, "\n".join(error.hints))
    return reworded(error) if isinstance(error, REFUSALS) else error


if __name__ == "__main__":
    main()
