"""The device file, as people type it."""

import pytest

from fleet.config import ConfigError
from fleet.config.device_file import read_device_file
from fleet.model.hardware.device_file import DeviceEntry

NVME = DeviceEntry(name="nvme", addresses=("0000:3b:00.0",))


@pytest.mark.parametrize(
    ("text", "entries"),
    [
        ("# none yet", ()),
        ('nvme: {addresses: ["0000:3b:00.0"], id: null}', (NVME,)),
        ("nvme: [3B:00.0]", (NVME,)),
        ("nvme: 00000000:3b:00.0", (NVME,)),
        (
            'vf: {virtual_functions_of: "18:00.0", count: "8", id: 8086:154C}',
            (DeviceEntry(name="vf", card="0000:18:00.0", count=8, kind="8086:154c"),),
        ),
        ("no: [0000:18:00.0]", (DeviceEntry(name="no", addresses=("0000:18:00.0",)),)),
    ],
)
def test_accepted_forms(tmp_path, text, entries):
    (tmp_path / "devices").write_text(text)
    assert read_device_file(tmp_path / "devices") == entries


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("- 0000:3b:00.0", "must give each set of devices a name"),
        ("a: [3b:00.0]\na: [3c:00.0]", "appears twice"),
        ("a: [3b:00.0, 0000:3B:00.0]", "a: 0000:3b:00.0 is listed twice"),
        ("a: [3b:00.0]\nb: {virtual_functions_of: 3b:00.0, count: 1}", "b: 0000:3b:00.0 is listed twice, also under a"),
        ("a: {adresses: [3b:00.0]}", "did you mean addresses"),
        ("a: {virtual_functions_of: eno1, count: 1}", "is no PCI address"),
        ("a: {virtual_functions_of: 3b:00.0, count: yes}", "a: count must be"),
        ("a: {addresses: [3b:00.0], count: 1}", "a: count goes only with"),
        ("a: {addresses: [3b:00.0], id: 8086}", "a: id must be"),
        ("a:", "a: must be either"),
        ("a:\n\t- 3b:00.0", "indent with spaces"),
    ],
)
def test_refusal_names_the_entry(tmp_path, text, problem):
    (tmp_path / "devices").write_text(text)
    with pytest.raises(ConfigError, match=problem):
        read_device_file(tmp_path / "devices")
