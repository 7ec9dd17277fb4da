"""`fleet snapshot exception`."""

from typing import Annotated

from typer import Option

from fleet.cli.completion import completion
from fleet.cli.instances.names import instance_path
from fleet.cli.outcome import Misused
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.session import CliContext

app = CommandGroup()
Namespace = Annotated[str | None, Option(help="Its policy, and the settings of all its instances")]
Instance = Annotated[str | None, completion.instance_option("Only the settings of this instance")]


@app.command()
def accept(cli: CliContext, namespace: Namespace = None, instance: Instance = None) -> None:
    """Let a tenant keep what is weaker than the cluster's snapshot policy (admin only)."""
    _decide(cli, "accept", namespace, instance, outcome="accepted")


@app.command()
def end(cli: CliContext, namespace: Namespace = None, instance: Instance = None) -> None:
    """Replace what is weaker than the cluster's snapshot policy with that policy (admin only).

    This also ends what you have accepted. No snapshot is deleted.
    """
    _decide(cli, "end", namespace, instance, outcome="replaced with the cluster's policy")


def _decide(cli: CliContext, decision: str, namespace: str | None, instance: str | None, *, outcome: str) -> None:
    if (namespace is None) == (instance is None):
        raise Misused("give either --namespace or --instance")
    body = (
        {"namespace": namespace}
        if instance is None
        else {"instance": cli.api.get(instance_path(cli, instance))["uuid"]}
    )
    decided = cli.api.request("POST", f"/snapshot-exceptions/{decision}", body)
    if not cli.output.is_human:
        cli.output.record(decided)
        return
    subjects = [f"the policy of namespace {decided['namespace']}"] if decided["policy"] else []
    if decided["instances"]:
        subjects.append(f"the snapshot settings of {', '.join(decided['instances'])}")
    cli.output.text(f"{outcome}: {'; '.join(subjects)}" if subjects else "nothing is weaker than the cluster's policy")
