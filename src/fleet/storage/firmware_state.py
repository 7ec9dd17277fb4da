"""A guest's UEFI variables and the state of its TPM. A sealed secret needs both, so they are saved as one value."""

import struct
from dataclasses import dataclass, field
from typing import Final, Self

# No file of variables begins like this: a firmware volume begins with 16 zeros.
_MAGIC: Final = b"fleet firmware 1"
_HEADER: Final = struct.Struct(f">{len(_MAGIC)}sII")  # the magic, and the sizes of the TPM's state and the variables


@dataclass(frozen=True, slots=True, kw_only=True)
class FirmwareState:
    variables: bytes | None = field(default=None, repr=False)  # None: the guest boots with BIOS
    tpm: bytes | None = field(default=None, repr=False)

    def packed(self) -> bytes | None:
        """None: there is nothing to save. compat(0.4.0): variables without a TPM stay as they are."""
        if self.tpm is None:
            return self.variables
        variables = self.variables or b""
        return _HEADER.pack(_MAGIC, len(self.tpm), len(variables)) + self.tpm + variables

    @classmethod
    def unpack(cls, content: bytes | None) -> Self:
        """Raise ValueError for damaged content."""
        if content is None or not content.startswith(_MAGIC):
            return cls(variables=content)
        if len(content) < _HEADER.size:
            raise ValueError("its header is cut short")
        _, tpm_bytes, variables_bytes = _HEADER.unpack_from(content)
        tpm_end = _HEADER.size + tpm_bytes
        if len(content) != tpm_end + variables_bytes:
            raise ValueError(f"it has {len(content)} bytes, not {tpm_end + variables_bytes}")
        return cls(variables=content[tpm_end:] or None, tpm=content[_HEADER.size : tpm_end])


def holds_tpm(packed: bytes) -> bool:
    return packed.startswith(_MAGIC)
