"""Extensions to typer: command groups, shared sets of options, and usage errors."""

import functools
import inspect
import sys
from collections.abc import Callable, Collection, Sequence
from dataclasses import fields, is_dataclass
from typing import Any, Final, TypeVar, get_type_hints

import typer
from typer.core import TyperGroup

from fleet.cli.outcome import Misused
from fleet.cli.parsing import guesses
from fleet.cli.parsing.global_options import HELP_OPTIONS
from fleet.cli.session import CliContext
from fleet.model.input_errors import shown
from fleet.model.scheduling.labels import is_label
from fleet.model.spelling import did_you_mean, suggestion

R = TypeVar("R")
UsageError: Final[type[Exception]] = typer.BadParameter.__mro__[1]
"""The base class of typer's usage errors, which typer does not export."""
NoArgsIsHelpError: Final[type[Exception]] = sys.modules[UsageError.__module__].NoArgsIsHelpError


class Commands(TyperGroup):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        _skip_conversion(ctx, self)
        return super().parse_args(ctx, [*args[1:], "--help"] if args[:1] == ["help"] else args)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        _skip_conversion(ctx, self.commands.get(args[0], self))
        if args[0] not in self.commands and not args[0].startswith("-") and not ctx.resilient_parsing:
            raise self._unknown_command(ctx.command_path, args[0], args[1:])
        return super().resolve_command(ctx, args)

    def _unknown_command(self, path: str, word: str, following: Sequence[str]) -> Misused:
        guessed = guesses.guess(word, self.commands, guesses.COMMANDS)
        hints = []
        has_object = bool(following) and not following[0].startswith("-") and following[0] not in self.commands
        if not guessed and is_label(word) and not has_object:  # probably the name of an object
            purposes = {"use": "select", "show": "show"}
            hints = [f"To {aim} it: {path} {name} {word}" for name, aim in purposes.items() if name in self.commands]
        if word in guesses.NESTED and not guessed and path == "fleet":
            hints.append(f"fleet {guesses.NESTED[word]}")
        return Misused(f"no such command {shown(word)}{did_you_mean(guessed)}", "\n".join([*hints, f"{path} --help"]))

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Wrap long summaries; typer would truncate them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, command.get_short_help_str(1000)) for name, command in self.commands.items()])


def _skip_conversion(ctx: Any, command: Any) -> None:
    """Leave values unconverted during completion: converting imports pydantic and prints the parsers' notes."""
    if ctx.resilient_parsing:
        for parameter in command.get_params(ctx):
            parameter.process_value = lambda _ctx, value: value


class CommandGroup(typer.Typer):
    """A typer application that applies `spread` to each command."""

    def __init__(self, cls: type[Commands] = Commands) -> None:
        settings = {"max_content_width": 120, "help_option_names": HELP_OPTIONS}
        super().__init__(cls=cls, context_settings=settings, no_args_is_help=True, rich_markup_mode=None)

    def command(self, *args: Any, **kwargs: Any) -> Callable[[Any], Any]:
        register = super().command(*args, **kwargs)
        return lambda function: register(spread(function))


def spread(command: Callable[..., R]) -> Callable[..., R]:
    """Expand each dataclass parameter into one option per field, and fill a `CliContext` parameter."""
    declared = inspect.signature(command, eval_str=True).parameters.values()
    expanded: list[inspect.Parameter] = []
    for parameter in declared:
        if parameter.annotation is CliContext:
            expanded.append(parameter.replace(annotation=typer.Context))
        elif is_dataclass(parameter.annotation):
            hints = get_type_hints(parameter.annotation, include_extras=True)
            members = inspect.signature(parameter.annotation).parameters.values()  # type: ignore[arg-type]
            expanded += [member.replace(annotation=hints[member.name]) for member in members]
        else:
            expanded.append(parameter)

    @functools.wraps(command)
    def wrapper(**values: Any) -> R:
        for parameter in declared:
            kind = parameter.annotation
            if kind is CliContext:
                values[parameter.name] = values[parameter.name].obj
            elif isinstance(kind, type) and is_dataclass(kind):
                values[parameter.name] = kind(**{field.name: values.pop(field.name) for field in fields(kind)})
        return command(**values)

    keywords = [parameter.replace(kind=parameter.KEYWORD_ONLY) for parameter in expanded]
    wrapper.__signature__ = inspect.Signature(keywords)  # type: ignore[attr-defined]
    wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in keywords}
    return wrapper


def one_of(flag: str, value: str, accepted: Collection[str]) -> None:
    if value not in accepted:
        raise Misused(f"{flag} {value!r}: write one of {', '.join(accepted)}{suggestion(value, accepted)}")


def pairs(texts: list[str], flag: str, *, value_optional: bool = False) -> dict[str, str]:
    """Parse the values of a repeated `key=value` option."""
    result: dict[str, str] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not key or not (equals or value_optional):
            raise Misused(f"{flag} {text!r}: write {flag} key=value")
        if result.setdefault(key, value) != value:
            raise Misused(f"{flag} gives {key} two values: {result[key]!r} and {value!r}")
    return result


def describe_usage_error(error: Any, arguments: Sequence[str]) -> Misused:
    if hasattr(error, "param_type"):  # MissingParameter names only the first one.
        given = {word.partition("=")[0] for word in arguments}
        options = [one for one in error.ctx.command.params if one.required and one.param_type_name == "option"]
        missing = [error.param, *(option for option in options if given.isdisjoint(option.opts))]
        *others, last = dict.fromkeys(map(_name, missing))
        message = f"missing: {', '.join(others)} and {last}" if others else f"missing: {last}"
    elif getattr(error, "param", None):
        problem = error.message
        if hasattr(error.__cause__, "errors"):  # Typer validates with pydantic, whose messages omit the value.
            from fleet.model.body_problems import sentence_of

            first = error.__cause__.errors()[0]
            not_integer = first["type"].startswith("int_")
            problem = f"{shown(first['input'])} is not a whole number" if not_integer else sentence_of(first)
            if choices := error.param.type_descriptor.choices:
                values = [getattr(choice, "value", choice) for choice in choices]
                problem = problem.removesuffix(".") + suggestion(str(first["input"]), values)
        message = f"{_name(error.param)}: {problem}"
    elif hasattr(error, "possibilities"):
        message = f"there is no option {error.option_name}"
        if error.ctx and error.option_name.startswith("--"):
            message += did_you_mean(guesses.guess(error.option_name, _option_names(error.ctx), guesses.OPTIONS))
    else:
        text = error.format_message().removesuffix(".")
        message = text[:1].lower() + text[1:]
    return Misused(message, f"{error.ctx.command_path} --help" if error.ctx else "")


def _option_names(ctx: Any) -> list[str]:
    """Return the long options of a command, and the global ones."""
    root = ctx.find_root()
    parameters = (*ctx.command.get_params(ctx), *root.command.get_params(root))
    return [
        name
        for parameter in parameters
        for name in (*parameter.opts, *parameter.secondary_opts)
        if name.startswith("--")
    ]


def _name(parameter: Any) -> str:
    return str(max(parameter.opts, key=len) if parameter.param_type_name == "option" else parameter.name.upper())
