"""When a chain ends, and what a scheduled snapshot replaces."""

from collections import Counter
from dataclasses import replace

import pytest

from fleet.model.image import Firmware
from fleet.model.snapshots.disk_snapshot import Content, DiskSnapshot, DiskSnapshotState, Link
from fleet.model.snapshots.snapshot_chains import (
    LENGTHS,
    LINKS_MAX,
    NIGHT_US,
    link_onto,
    links_allowed,
    replaced_bytes,
    with_planned_lengths,
)


def snapshot(uuid: str, size_bytes: int, chain: list[DiskSnapshot] | None = None) -> DiskSnapshot:
    """It continues `chain`, if the rules allow that."""
    return DiskSnapshot(
        **dict.fromkeys(("uuid", "name", "sha256"), uuid),
        **dict.fromkeys(("namespace", "instance_uuid", "instance_name", "operation_uuid", "image"), "x"),
        **dict.fromkeys(("cpus", "memory_mb", "disk_gb"), 1),
        image_id=None,
        firmware=Firmware.BIOS,
        scheduled=True,
        rotating=True,
        state=DiskSnapshotState.READY,
        size_bytes=size_bytes,
        links={"root": link_onto(chain, "root") if chain else Link(Content())},
    )


def longest_chain(base_uuid: str, increment_bytes: int) -> list[DiskSnapshot]:
    chain = [snapshot(base_uuid, 1000)]
    for number in range(2 * LINKS_MAX):
        following = snapshot(f"{base_uuid}.{number}", increment_bytes, chain)
        if not following.has_increments:
            break
        chain.insert(0, following)
    return chain


def full_copies_by_night(first_nights: list[int]) -> Counter[int]:
    """Each guest gets a snapshot a night, at its own minute. Its very first copy is not counted."""
    bases: list[DiskSnapshot] = []
    due_nights = list(first_nights)
    copies = Counter[int]()
    for night in range(120):
        for guest in (guest for guest, due in enumerate(due_nights) if due == night):
            taken_at_us = night * NIGHT_US + guest * 300 * 10**6
            new = replace(snapshot(f"{guest}.{night}", 1), instance_uuid=str(guest), taken_at_us=taken_at_us)
            bases.insert(0, with_planned_lengths(new, bases))
            due_nights[guest] += links_allowed(bases[0], "root")
            copies[due_nights[guest]] += 1
    return copies


@pytest.mark.parametrize("first_nights", [[0] * LENGTHS, [0, 1, 1, 2, 5, 5, 9, 14, 20, 29, 30, 31]])
def test_full_copies_of_a_small_fleet_never_share_a_night(first_nights: list[int]) -> None:
    assert max(full_copies_by_night(first_nights).values()) == 1


def test_more_guests_than_nights_share_them_evenly() -> None:
    copies = full_copies_by_night([0] * 40)

    assert {copies[night] for night in range(16, 31)} == {2, 3}
    assert max(copies.values()) == 3


def test_disks_of_one_guest_never_end_in_the_same_night() -> None:
    base = replace(snapshot("base", 1), links={f"d{number}": Link() for number in range(9)})

    assert len({link.planned_links for link in with_planned_lengths(base, []).links.values()}) == 9


def test_chain_without_a_plan_has_the_greatest_length() -> None:
    assert len(longest_chain("base", 1)) == LINKS_MAX


def test_chain_ends_when_its_increments_outweigh_the_base() -> None:
    chain = longest_chain("base", 400)

    assert [member.links["root"].ancestors_bytes for member in chain] == [1800, 1400, 1000, 0]


def test_increment_replaces_no_ancestor_and_a_full_copy_its_whole_chain() -> None:
    chain = longest_chain("base", 400)[-3:]
    stored = {member.uuid: member for member in chain}

    assert replaced_bytes(stored, snapshot("new", 1, chain), {"base"}) == 0
    assert replaced_bytes(stored, snapshot("new", 1), {"base"}) == 1800

    stored["base.0"] = replace(stored["base.0"], rotating=False)  # it stays, and so does its parent
    assert replaced_bytes(stored, snapshot("new", 1), {"base"}) == 400
