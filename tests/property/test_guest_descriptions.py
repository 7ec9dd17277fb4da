"""A damaged description gives a guest whose files are in its folder, or a refusal. It never gives a crash."""

import random
import re
from pathlib import Path

import pytest

from fleet.cli.guest_import.source_guest import BadGuest, DiskFile, PackedFile
from tests.support.guests.descriptions import DOMAIN, OVF, PROXMOX, VMX, archive_of, read
from tests.support.scale.sizes import sized

SAMPLES = {
    "web.vmx": VMX.encode(),
    "web.ovf": OVF.encode(),
    "100.conf": PROXMOX.encode(),
    "web.xml": DOMAIN.encode(),
    "web.ova": archive_of({"web.ovf": OVF, "web.vmdk": "disk", "web.mf": f"SHA1(web.vmdk)= {'0' * 40}"}),
}
WORDS = ["", "0", "-1", "9" * 5000, "²", "٣", "../secret", "link", "a" * 300, "\0", "|00", "%00", "%ff", "${", "=", ","]
FILLERS = [*(word.encode() for word in WORDS), b"\xff", b'"', b"\n"]


@pytest.mark.parametrize("name", SAMPLES)
def test_damaged_description_is_read_or_refused(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))  # without pvesm
    folder = tmp_path / "guest"
    folder.mkdir()
    (tmp_path / "secret").touch()
    (folder / "web.vmdk").touch()
    (folder / "link").symlink_to("../secret")
    chance = random.Random(name)
    outcomes = set()
    for _ in range(sized(300, soak=20_000)):
        tokens = re.findall(rb"\0+|[\w./]+|.", SAMPLES[name], re.DOTALL)
        words = [index for index, token in enumerate(tokens) if token[:1].isalnum()]
        for index in chance.sample(words, chance.randint(1, 2)):
            filler = chance.choice(chance.choice([FILLERS, tokens]))
            length = len(tokens[index])
            tokens[index] = (
                filler[:length].ljust(length) if name.endswith(".ova") else filler
            )  # members keep their places
        try:
            guest = read(folder / name, b"".join(tokens))
        except BadGuest as refusal:
            message = str(refusal)
        else:
            message = None
            files = [disk.data for disk in guest.disks]
            paths = [file.path for file in files if isinstance(file, DiskFile)]
            paths += [span.path for file in files if isinstance(file, PackedFile) for span in file.spans]
            assert all(path.resolve().parent == folder for path in paths)
            assert min(guest.cpus, guest.memory_mb, len(guest.disks)) >= 1
            assert all(card.network for card in guest.cards)
        assert message is None or (message.isprintable() and len(message) < 1000)
        outcomes.add(message is None)
    assert outcomes == {True, False}
