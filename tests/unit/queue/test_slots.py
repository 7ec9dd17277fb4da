"""How a worker shares its slots among namespaces."""

from collections import Counter

from fleet.model.operations.operation import OperationGroup
from fleet.queue.slots import BACKLOG_MAX, Delivery, Phase, Slots

NOISY = OperationGroup("noisy", urgent=False)
NOISY_URGENT = OperationGroup("noisy", urgent=True)
QUIET = OperationGroup("quiet", urgent=False)
QUIET_URGENT = OperationGroup("quiet", urgent=True)


def enqueue(slots, group, count):
    for number in range(count):
        assert slots.enqueue(Delivery(f"{group}-{number}", group))


def grant_all(slots):
    return [delivery for delivery, _ in iter(slots.grant, None)]


def by_group(deliveries):
    return Counter(delivery.group for delivery in deliveries)


def test_other_namespace_starts_while_one_holds_all_slots():
    slots = Slots(4)
    enqueue(slots, NOISY, 100)
    assert by_group(grant_all(slots)) == {NOISY: 4}
    enqueue(slots, NOISY_URGENT, 100)
    assert by_group(grant_all(slots)) == {NOISY_URGENT: 4}

    enqueue(slots, QUIET, 10)
    enqueue(slots, QUIET_URGENT, 10)

    assert by_group(grant_all(slots)) == {QUIET: 1, QUIET_URGENT: 4}


def test_slots_even_out_between_two_backlogs():
    slots = Slots(4)
    enqueue(slots, NOISY, 100)
    working = grant_all(slots)
    enqueue(slots, QUIET, 100)
    for _ in range(10):
        slots.remove(working.pop(0))
        working += grant_all(slots)

    assert by_group(working) == {NOISY: 2, QUIET: 2}


def test_many_namespaces_cannot_overload_the_node():
    slots = Slots(4)
    for number in range(50):
        enqueue(slots, OperationGroup(f"n{number}", urgent=False), 1)

    assert len(grant_all(slots)) == 8
    enqueue(slots, QUIET_URGENT, 1)
    assert by_group(grant_all(slots)) == {QUIET_URGENT: 1}


def test_waits_of_one_namespace_are_limited_and_resume_within_the_slots():
    slots = Slots(4)
    enqueue(slots, NOISY, 100)
    while working := grant_all(slots):
        for delivery in working:
            delivery.phase = Phase.WAITING
    waiting = slots.begun()
    assert len(waiting) == 16

    for delivery in waiting:
        delivery.phase = Phase.RESUMING
    assert grant_all(slots) == waiting[:4]


def test_full_backlog_drops_only_its_own_group():
    slots = Slots(4)
    enqueue(slots, NOISY, BACKLOG_MAX)

    assert not slots.enqueue(Delivery("late", NOISY))
    assert slots.enqueue(Delivery("other", QUIET))
