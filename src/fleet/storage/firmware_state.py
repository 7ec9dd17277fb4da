"""A guest's UEFI variables and the state of its TPM. A sealed secret needs both, so they are saved as one value."""

import struct
from dataclasses import dataclass, field
from typing import Final, Self

# A firmware volume begins with 16 zeros, unless its guest has overwritten them.
_MAGIC: Final = b"fleet firmware 1"
_HEADER: Final = struct.Struct(f">{len(_MAGIC)}sII")  # the magic, and the sizes of the TPM's state and the variables
HEADER_BYTES: Final = _HEADER.size
PACKED_VARIABLES_BYTES_MAX = 1024**2  # holds a full variable store of any firmware, even of random bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class FirmwareState:
    variables: bytes | None = field(default=None, repr=False)  # None: the guest boots with BIOS
    tpm: bytes | None = field(default=None, repr=False)

    def packed(self) -> bytes | None:
        """None: there is nothing to save. Variables without a TPM stay a plain file that firmware can read."""
        tpm = self.tpm or b""
        variables = self.variables or b""
        if not tpm and not has_header(variables):
            return self.variables
        return _HEADER.pack(_MAGIC, len(tpm), len(variables)) + tpm + variables

    @classmethod
    def unpack(cls, content: bytes | None) -> Self:
        """Raise ValueError for damaged content."""
        if content is None or not has_header(content):
            return cls(variables=content)
        if len(content) < HEADER_BYTES:
            raise ValueError("its header is cut short")
        _, tpm_bytes, variables_bytes = _HEADER.unpack_from(content)
        tpm_end = HEADER_BYTES + tpm_bytes
        if len(content) != tpm_end + variables_bytes:
            raise ValueError(f"it has {len(content)} bytes, not {tpm_end + variables_bytes}")
        return cls(variables=content[tpm_end:] or None, tpm=content[HEADER_BYTES:tpm_end] or None)


def has_header(packed: bytes) -> bool:
    """False: it is a plain file of variables."""
    return packed.startswith(_MAGIC)
