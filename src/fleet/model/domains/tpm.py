"""What can be wrong with the state of a guest's TPM. `hypervisor/libvirt/boot/guest_tpm.py` says where it is kept."""

from enum import StrEnum
from typing import Final

TPM_TROUBLE: Final = "tpm_trouble"  # a fact of a guest
MISSING_TPM: Final = (
    "the state of the guest's TPM is missing; restore a snapshot that has it, "
    "or give up the TPM's secrets with `fleet instance start {instance} --new-tpm`"
)


class TpmTrouble(StrEnum):
    MISSING = "missing"  # so the guest does not start
    NOT_COPIED = "not_copied"  # so an evacuation would lose its latest changes
