"""Nodes that have missed an upgrade."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import releases
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.release import RELEASE
from fleet.services.access.node_releases import upgrade_command
from fleet.services.conditions.probes import Probe

PAUSE_SECONDS: Final = 5.0  # such a node does not count as missing, so this is its only condition


def probe(db: Database) -> Probe:
    return Probe({ConditionKind.NODE_OUTDATED}, partial(_find, db), PAUSE_SECONDS)


def _find(db: Database) -> Iterator[Condition]:
    for node in releases.refused(db):
        cause = f"Node {node.name} runs release {node.daemon_release} instead of {RELEASE}"
        next_step = f"Run `{upgrade_command(node.name)}`."
        if node.has_replaced_guests:
            severity = Severity.CRITICAL
            sentence = f"{cause}, and may still run guests that have restarted elsewhere."
            next_step += f" If that must wait, switch the host off with `fleet node fence {node.name}`."
        else:
            severity = Severity.WARNING
            sentence = f"{cause}, so it gets no work. Its guests keep running, but none that is off can start."
        yield Condition(
            kind=ConditionKind.NODE_OUTDATED,
            key=node.name,
            severity=severity,
            object=node.name,
            sentence=sentence,
            next_step=next_step,
        )
