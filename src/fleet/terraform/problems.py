"""Errors as Terraform's diagnostics. An exception that reached gRPC would be shown as a crash of the plugin."""

import os
from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

import psutil
from tf.utils import Diagnostics

from fleet.client import ApiError, ClientError
from fleet.model.errors import InvalidRequest

P = ParamSpec("P")
R = TypeVar("R")


class Problem(ClientError):
    """What the provider itself objects to."""


def report(diagnostics: Diagnostics, error: Exception, *hints: str) -> None:
    if isinstance(error, InvalidRequest):
        for problem in error.extra["errors"]:
            diagnostics.add_error(f"{problem['field']}: {problem['message']}")
        return
    if not isinstance(error, ClientError):
        detail = "\n".join([*hints, "please report it with the configuration"])
        diagnostics.add_error(f"internal error: {type(error).__name__}: {error}", detail)
        return
    lines = [*error.hints, *hints]
    if isinstance(error, ApiError) and error.problem.get("decision_id"):
        lines.append(f"{error.code}; fleet decision show {error.problem['decision_id']}")
    diagnostics.add_error(error.message, "\n".join(lines))


def reporting(method: Callable[P, R]) -> Callable[P, R | None]:
    """Let a resource's method answer an exception with a diagnostic and no state. Terraform then keeps its own."""

    @wraps(method)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> R | None:
        context: Any = args[1]
        try:
            return method(*args, **kwargs)
        except Exception as error:  # noqa: BLE001 - users get a message, never a traceback
            report(context.diagnostics, error)
            return None

    return wrapper


def warn(diagnostics: Diagnostics, warnings: list[str]) -> None:
    for warning in warnings:
        diagnostics.add_warning(warning)


def program() -> str:
    """Return the command that has started the provider."""
    parent = psutil.Process().parent()
    return "terraform" if parent and parent.name().startswith("terraform") else "tofu"


def may_skip_refresh() -> bool:
    """Say whether the command that has started the provider has the option `-refresh=`."""
    parent = psutil.Process().parent()
    words = parent.cmdline() if parent else []
    words += [value for name, value in os.environ.items() if name.startswith("TF_CLI_ARGS")]
    return any("-refresh=" in word for word in words)


def exists_already(refusal: ApiError, import_id: str) -> Problem:
    """No call tells a provider the address of a resource. A guess could import the object into another resource."""
    return Problem(
        refusal.message,
        "An interrupted apply may have created it. To take it over, run:",
        f"  {program()} import 'ADDRESS' {import_id}",
        "Replace ADDRESS with the address that follows `with` above.",
    )
