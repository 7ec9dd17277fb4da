"""Runs a probe as the leading reconciler does, and checks the words of every condition that a test sees."""

import re
import shlex

import typer

from fleet.cli import app
from fleet.ledger.db.statements import NOW
from fleet.ledger.records.control_plane import conditions
from fleet.model.conditions import notification
from fleet.model.conditions.condition import Findings


def probed(db, probe):
    """Return the conditions by id. They are stored, because a threshold depends on what is open."""
    found = list(probe.find())
    for condition in found:
        assert condition.kind in probe.kinds
        assert condition.sentence.endswith(".")
        for command in fleet_commands(condition.next_step):
            assert usage_problem(command) is None, command
    before = conditions.histories(db)
    after = notification.track(before, Findings(found), NOW.scalar(db))
    db.unit(lambda conn: conditions.save_changes(conn, before, after))
    by_id = {condition.id: condition for condition in found}
    assert len(by_id) == len(found)
    return by_id


def severities(db, probe):
    return {condition_id: condition.severity for condition_id, condition in probed(db, probe).items()}


def fleet_commands(text):
    return re.findall(r"`(fleet [^`]+)`", text)


def usage_problem(line):
    """Return the first word that the command line does not know, without running the command."""
    _, name, *words = shlex.split(line)
    if name not in app.COMMANDS:
        return name
    root = app.LazyCommands()
    root.load(name)
    command = root.commands[name]
    while isinstance(command, typer.core.TyperGroup):
        word = words.pop(0) if words else "a subcommand is missing"
        if word not in command.commands:
            return word
        command = command.commands[word]
    flags = {flag for parameter in command.params for flag in parameter.opts}
    return next((word for word in words if word.startswith("-") and word not in flags), None)
