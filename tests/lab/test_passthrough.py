"""QEMU's device `edu`, declared as a GPU of h1, goes to a guest through the emulated IOMMU."""

from tests.lab.guests import created
from tests.lab.machines import CARD_ADDRESS

DRIVER = f"readlink /sys/bus/pci/devices/{CARD_ADDRESS}/driver || true"
# The device answers a write to its second register with the inverse. `devmem` maps only /dev/mem.
USE_CARD = """
card=$(dirname $(grep -l 0x11e8 /sys/bus/pci/devices/*/device))
echo 1 >$card/enable
ln -sf $card/resource0 /dev/mem
devmem 4 32 0x12345678
devmem 4 32
"""


def test_guest_uses_the_card_and_gives_it_back(lab):
    with created(lab, "train", "--gpus 1") as train:
        train.wait_for_boot()

        train.assert_confined_kvm(lab.h1)
        assert lab.h1.run(DRIVER).endswith("/vfio-pci")
        assert train.run(USE_CARD) == "0xEDCBA987"
        assert not lab.has_room("--gpus 1")

    assert lab.h1.run(DRIVER) == ""
    assert lab.has_room("--gpus 1")
