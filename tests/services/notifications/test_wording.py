from dataclasses import replace
from types import SimpleNamespace

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.model.conditions.notification import Digest, Tracked
from fleet.model.fencing.fencing import FenceAction, Power
from fleet.model.fencing.node_return import ReturnState
from fleet.model.nodes.node import NodeState
from fleet.model.tasks.task import Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import VerdictDetails
from fleet.services.notifications import wording
from fleet.services.notifications.evacuations import Result


def tracked(key, severity=Severity.CRITICAL, sentence=None):
    condition = Condition(
        kind=ConditionKind.NODE_MISSING,
        key=key,
        severity=severity,
        object=key,
        sentence=sentence or f"Node {key} is missing.",
        next_step="Look.",
        started_at=60_000_000,
    )
    return Tracked(condition=condition, counts_from=0, told=severity)


def move(name, action, *, why="", state=MoveState.DONE, **details):
    unmoved = Move(position=0, instance_uuid=name, name=name, namespace="shop", source="n1", state=state, why=why)
    unmoved = replace(unmoved, details=VerdictDetails(action=action, **details).stored())
    return unmoved if action in {"none", "lost"} else replace(unmoved, destination="n2", operation_id="o1")


def result_of(*moves, action=FenceAction.OFF, begun=()):
    task = Task(kind=TaskKind.EVACUATE, node="n1", id="t1", state=TaskState.DONE, moves=moves, by="ann")
    return wording.compose(Digest(begun), [Result(task, action and SimpleNamespace(action=action))], Severity.CRITICAL)


def test_subject_has_the_worst_and_each_entry_its_next_step():
    message = wording.compose(Digest(begun=[tracked("a", Severity.WARNING), tracked("b")]), [], Severity.INFO)

    assert message.subject == "[fleet] critical: Node b is missing. (+1 more)"
    assert (
        "- CRITICAL: Node b is missing.\n  Next: Look.\n  Since 1970-01-01 00:01 UTC. ID: node_missing:b"
        in message.body
    )


def test_target_gets_neither_the_start_nor_the_end_of_what_is_below_its_severity():
    mild = [tracked("a", Severity.WARNING)]

    assert wording.compose(Digest(begun=mild, ended=mild), [], Severity.CRITICAL) is None


def test_end_is_no_alarm():
    message = wording.compose(Digest(ended=[tracked("a")]), [], Severity.CRITICAL)

    assert (message.severity, message.subject) == (Severity.INFO, "[fleet] resolved: Node a is no longer missing.")
    assert "mute" not in message.body


def lost_member():
    member = tracked("db:3306", Severity.WARNING, "The member is down.")
    condition = replace(member.condition, kind=ConditionKind.GALERA_MEMBER_LOST, next_step="Read its journal.")
    return replace(member, condition=condition)


def test_warnings_that_a_dead_host_causes_get_one_line_and_no_step():
    message = wording.compose(Digest(begun=[tracked("a"), lost_member()]), [], Severity.INFO)

    assert message.subject == "[fleet] critical: Node a is missing."
    assert f"{wording.SIDE_EFFECTS_HEADING}\n\n- The member is down.\n" in message.body
    assert "Read its journal." not in message.body


def test_missing_backup_is_no_effect_of_a_dead_host():
    backup = tracked("backups", Severity.WARNING, "The ledger has no backup.")
    backup = replace(backup, condition=replace(backup.condition, kind=ConditionKind.CANNOT_LOSE_HOST))

    message = wording.compose(Digest(begun=[tracked("a"), backup]), [], Severity.INFO)

    assert "- WARNING: The ledger has no backup." in message.body
    assert wording.SIDE_EFFECTS_HEADING not in message.body


def test_lost_member_without_a_missing_node_keeps_its_step():
    assert "Next: Read its journal." in wording.compose(Digest(begun=[lost_member()]), [], Severity.INFO).body


@pytest.mark.parametrize(("severity", "steps"), [(Severity.CRITICAL, 1), (Severity.WARNING, 2)])
def test_only_a_full_pool_explains_a_lack_of_room(severity, steps):
    def of_kind(kind, severity):
        example = tracked("a", severity)
        return replace(example, condition=replace(example.condition, kind=kind))

    begun = [of_kind(ConditionKind.POOL_FILLING, severity), of_kind(ConditionKind.CANNOT_LOSE_HOST, Severity.WARNING)]

    assert wording.compose(Digest(begun), [], Severity.INFO).body.count("Next:") == steps


def test_alarm_says_that_its_node_is_being_evacuated():
    alarm = Digest(begun=[tracked("a")])

    message = wording.compose(alarm, [], Severity.CRITICAL, evacuating=["a"])

    assert message.subject == "[fleet] critical: Node a is missing. fleet is moving its instances."
    assert message.body.startswith("fleet is already moving the instances of a to other nodes.")
    assert "moving" not in str(wording.compose(alarm, [], Severity.CRITICAL, evacuating=["b"]))


def test_alarm_about_the_guests_alone_announces_the_recovery():
    guests = tracked("a", sentence="2 instances on a may be down.")
    guests = replace(guests, condition=replace(guests.condition, kind=ConditionKind.GUESTS_UNREACHABLE))

    message = wording.compose(Digest(begun=[guests]), [], Severity.CRITICAL, to_be_fenced=["a"])

    assert message.subject == "[fleet] critical: 2 instances on a may be down. fleet will try to restart its guests."


def test_users_text_forges_no_entry_and_no_long_message():
    forged = tracked("a", sentence="x\n- CRITICAL: forged\x1b[2J" + " y" * 20_000)

    message = wording.compose(Digest(begun=[forged]), [], Severity.INFO)

    assert message.body.count("\n- CRITICAL") == 1
    assert "\x1b" not in message.subject + message.body
    assert len(message.subject) < 200
    assert len(message.body) < 15_200
    assert "The rest is left out." in message.body


def test_instance_that_needed_no_move_is_no_failure():
    message = result_of(move("web", "restart"), move("old", "none", why="it was deleted"))

    assert message.subject == "[fleet] recovered: n1 was fenced, and its 1 instance moved to another node"
    assert "- Now on n2: shop/web\n- Left alone: shop/old. It was deleted." in message.body


@pytest.mark.parametrize(
    "stuck",
    [
        move("db", "lost", why="no way"),
        move("db", "none", why="no way", stays=True),
        move("db", "restart", why="no way", state=MoveState.FAILED),
    ],
)
def test_instance_that_stays_down_is_critical_and_comes_first(stuck):
    message = result_of(move("web", "restart"), stuck)

    assert message.subject == "[fleet] critical: n1 was fenced, but 1 of 2 instances did not move"
    assert "- NOT moved: shop/db. No way.\n- Now on n2: shop/web" in message.body
    assert "Next: For the instances that did not move, start with `fleet node evacuate n1 --dry-run`." in message.body


def test_complete_result_advises_neither_an_evacuation_nor_leftovers():
    message = result_of(move("web", "restart"))

    assert "Next: Find out what happened to n1." in message.body
    assert "leftovers" not in message.body


def test_lost_data_is_named():
    message = result_of(move("db", "rebuild", data_lost="All its data."), action=None)

    assert "n1 was evacuated" in message.subject
    assert "An evacuation by hand leaves its return to you." in message.body
    assert "- LOST DATA: shop/db. All its data." in message.body
    assert "Once n1 is back, `fleet storage leftovers` lists the old disks" in message.body


def test_end_of_a_risk_does_not_read_as_an_alarm():
    risk = tracked("fencing", sentence="The fleet would not recover.")
    risk = replace(risk, condition=replace(risk.condition, kind=ConditionKind.CANNOT_LOSE_HOST))

    message = wording.compose(Digest(ended=[risk]), [], Severity.INFO)

    assert message.subject == "[fleet] resolved: The warning about the loss of a host (fencing) has ended."


def test_blocked_host_is_not_called_off():
    message = result_of(action=FenceAction.BLOCK)

    assert "n1 was cut off from Ceph" in message.subject
    assert "It may still be on." in message.body


@pytest.mark.parametrize(
    ("state", "power_before", "has_failed_twice", "words"),
    [
        (ReturnState.SWITCH_ON, None, False, "fleet switches it on again, once. When it has been healthy for some"),
        (ReturnState.AWAITED, None, False, "does not know whether it was on, and leaves it off. Switch it on"),
        (ReturnState.AWAITED, Power.OFF, False, "It was off already, so fleet leaves it off. Switch it on"),
        (ReturnState.SWITCH_ON, None, True, "it stays closed until you run `fleet node uncordon n1`"),
    ],
)
def test_result_says_how_the_host_returns(state, power_before, has_failed_twice, words):
    task = Task(kind=TaskKind.EVACUATE, node="n1", id="t1", state=TaskState.DONE, by=FLEET)
    fencing = SimpleNamespace(action=FenceAction.OFF, power_before=power_before)
    returning = SimpleNamespace(state=state, node_state=NodeState.MISSING, has_failed_twice=has_failed_twice)

    message = wording.compose(Digest(()), [Result(task, fencing, returning)], Severity.CRITICAL)

    assert words in " ".join(message.body.split())


@pytest.mark.parametrize("is_with_result", [True, False])
@pytest.mark.parametrize("lasting", [[], [tracked("n3")]])
@pytest.mark.parametrize("begun", [[tracked("n1")], [tracked("n2")], [tracked("n2", Severity.WARNING)]])
def test_subject_says_critical_exactly_if_the_message_is(begun, lasting, is_with_result):
    task = Task(kind=TaskKind.EVACUATE, node="n1", id="t1", state=TaskState.DONE, by="ann")
    results = [Result(task, None)] if is_with_result else []

    message = wording.compose(Digest(begun, lasting=lasting), results, Severity.INFO)

    assert ("critical:" in message.subject) is (message.severity is Severity.CRITICAL)


@pytest.mark.parametrize("kind", [ConditionKind.NODE_CORDONED, ConditionKind.NODE_FAILED_TWICE])
def test_end_of_an_outage_says_that_the_node_is_still_cordoned(kind):
    cordon = replace(tracked("a", Severity.INFO, "It is closed.").condition, kind=kind, next_step="Open it.")

    closed = wording.compose(Digest(ended=[tracked("a")]), [], Severity.CRITICAL, present=[cordon])
    other = wording.compose(Digest(ended=[tracked("b")]), [], Severity.CRITICAL, present=[cordon])

    assert closed.subject == "[fleet] resolved: Node a is back, but still cordoned."
    assert "Still cordoned:\n\n- It is closed.\n  Next: Open it." in closed.body
    assert "cordoned" not in str(other)


def test_recovery_hides_no_other_alarm():
    assert result_of(begun=[tracked("n1")]).subject == (
        "[fleet] critical: n1 was fenced, and had no instance to move. Node n1 is missing."
    )
    assert result_of(begun=[tracked("n1"), tracked("n3")]).subject == "[fleet] critical: Node n3 is missing."
