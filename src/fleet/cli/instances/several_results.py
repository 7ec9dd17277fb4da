"""The result of a command for several instances, of which some may have been refused."""

from collections.abc import Mapping, Sequence
from typing import Any

from typer import Exit

from fleet.cli.outcome import DONE, REFUSED, CliRefusal
from fleet.cli.printing.output import Output
from fleet.cli.printing.refusal_text import reworded
from fleet.client import ApiError, UnexpectedResponse, WaitError

Failure = CliRefusal | ApiError | UnexpectedResponse | WaitError


def print_results(
    output: Output, accepted: Mapping[str, Any], errors: Mapping[str, Failure], columns: Sequence[str]
) -> None:
    """Both are by instance. One that was accepted and then failed counts as refused."""
    refused = {name: error if isinstance(error, CliRefusal) else reworded(error) for name, error in errors.items()}
    done = [{"instance": name, **response} for name, response in accepted.items() if name not in refused]
    failed = [{"instance": name, **refusal.document} for name, refusal in refused.items()]
    if output.is_json:
        output.json({"items": done, "refused": failed})
        raise Exit(REFUSED if refused else DONE)
    if done:
        output.listing(done, ("instance", *columns))
    if refused:
        hints = dict.fromkeys(hint for refusal in refused.values() for hint in refusal.hints)
        message = "\n".join(f"{name}: {refusal}" for name, refusal in refused.items())
        raise CliRefusal(failed[0], message=message, hints=list(hints))
