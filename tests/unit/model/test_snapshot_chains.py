"""When a chain ends, and what a scheduled snapshot replaces."""

from collections import Counter
from dataclasses import replace

from fleet.model.disk_snapshot import Content, DiskSnapshot, DiskSnapshotState, Link
from fleet.model.disks import Disk
from fleet.model.image import Firmware
from fleet.model.snapshot_chains import LINKS_MAX, link_onto, links_allowed, replaced_bytes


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


def test_chains_of_one_night_end_in_different_nights() -> None:
    lengths = Counter(len(longest_chain(f"guest-{number}", 1)) for number in range(150))

    assert sorted(lengths) == list(range(16, 31))
    assert max(lengths.values()) <= 20


def test_disks_of_one_guest_never_end_in_the_same_night() -> None:
    base = replace(snapshot("base", 1), data_disks=tuple(Disk(name=f"d{number}", size_gb=1) for number in range(8)))

    assert len({links_allowed(base, disk.name) for disk in base.disks}) == 9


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
