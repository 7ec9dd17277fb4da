"""A guest of the image `tiny` that writes block 0 to each of its disks, then block 1, and so on."""

from collections.abc import Callable, Sequence

from tests.servers import wait_until

BLOCKS_MAX = 8192
ROOT_FILE = "/data/blocks"  # the root disk has a file system, so the file is allocated beforehand
SECONDS_MAX = 600
WRITER = """
number={first}
while [ -e /run/write ] && [ $number -lt {most} ]; do
    for disk in {paths}; do
        printf '%-511d\\n' $number | dd of=$disk bs=512 seek=$number conv=notrunc,fsync || exit
    done
    number=$((number + 1))
    echo $number >/run/next && mv /run/next /run/written
    {pause}
done
touch /run/ended
"""


class NumberedBlocks:
    """`run` runs a script in the guest, and returns its output."""

    def __init__(self, run: Callable[[str], str], data_disks: Sequence[str]) -> None:
        self._run = run
        self._paths = [ROOT_FILE, *(f"/dev/disk/by-id/virtio-{name}" for name in data_disks)]

    def start(self, first: int = 0, *, pause_seconds: float = 0) -> None:
        self._run(f"[ -e {ROOT_FILE} ] || dd if=/dev/zero of={ROOT_FILE} bs=512k count={BLOCKS_MAX // 1024}; sync")
        self._run(f"rm -f /run/ended; touch /run/write; echo {first} >/run/written")
        pause = f"sleep {pause_seconds}" if pause_seconds else ""
        writer = WRITER.format(first=first, pause=pause, most=BLOCKS_MAX, paths=" ".join(self._paths))
        self._run(f"(trap '' HUP; {writer}) </dev/null >/dev/null 2>&1 &")
        self.advance()

    def written(self) -> int:
        """Return the number of blocks that are on all disks, by the writer's own count."""
        return int(self._run("cat /run/written"))

    def advance(self) -> int:
        """Wait for some more blocks."""
        goal = self.written() + 3
        wait_until(lambda: self.written() >= goal, seconds=SECONDS_MAX, what="the guest writes")
        return goal

    def stop(self) -> int:
        self.advance()
        self._run("rm /run/write; timeout 120 sh -c 'until [ -e /run/ended ]; do sleep 0.1; done'")
        return self.written()

    def moment(self) -> int:
        """Read the disks, and return how many blocks all have. None may be missing, and they must show one instant."""
        counts = []
        for path in self._paths:
            text = self._run(f"dd if={path} bs=512k count={BLOCKS_MAX // 1024} iflag=direct | tr -d ' \\0'")
            numbers = [int(word) for word in text.split()]
            assert numbers == list(range(len(numbers))), f"{path} lacks a block"
            counts.append(len(numbers))
        assert counts == sorted(counts, reverse=True), f"a disk is ahead of one that is written before it: {counts}"
        assert counts[0] - counts[-1] <= 1, f"the disks show different moments: {counts}"
        return counts[-1]
