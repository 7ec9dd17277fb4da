"""The choice of a machine type."""

import pytest

from fleet.model.domains.machine_types import choose, named_for_arch

OLD = ("microvm", "pc-i440fx-7.2", "pc-q35-2.12", "pc-q35-4.0.1", "pc-q35-7.2")
NEW = ("microvm", "pc-q35-7.2", "pc-q35-9.2", "pc-q35-10.0")
ARM = ("virt-7.2", "virt-9.2")


@pytest.mark.parametrize(
    ("setting", "node", "others", "chosen"),
    [
        ("common", NEW, [ARM, ()], "pc-q35-10.0"),
        ("common", NEW, [NEW, OLD], "pc-q35-7.2"),
        ("common", ARM, [OLD], "virt-9.2"),
        ("common", NEW, [OLD, ("pc-q35-rhel9.4.0",)], "pc-q35-7.2"),
        ("common", ("s390-ccw-virtio-7.2",), [], None),
        ("virt-7.2,pc-q35-9.2", NEW, [OLD], "pc-q35-9.2"),
        ("pc-q35-9.2", ARM, [NEW], "virt-9.2"),
        ("pc-q35-9.2", OLD, [NEW], "pc-q35-7.2"),
    ],
)
def test_choice(setting, node, others, chosen):
    assert choose(setting, node, [node, *others]) == chosen


def test_each_architecture_gets_its_own_part_of_the_setting():
    assert named_for_arch("pc-q35-7.2,virt-8.0", "amd64") == "pc-q35-7.2"
    assert named_for_arch("pc-q35-7.2,virt-8.0", "arm64") == "virt-8.0"
    assert named_for_arch("virt-8.0", "amd64") is None
    assert named_for_arch("common", "arm64") is None
