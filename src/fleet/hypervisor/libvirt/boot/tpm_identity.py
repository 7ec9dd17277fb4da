"""Tells whether two states belong to the same TPM.

A TPM is made with three random seeds: of its endorsement, storage and platform hierarchies. Clearing it replaces only
the second, and the firmware keeps the commands for the other two from the guest's system.
"""

import struct
from typing import Final

# libtpms's `PERSISTENT_DATA`, in NVMarshal.c: the magic, a version, a flag and three algorithms; then sized fields.
_MAGIC: Final = bytes.fromhex("12213443")
_FIXED_BYTES: Final = 13
_SIZE: Final = struct.Struct(">H")
_FIELDS_BEFORE_SEEDS: Final = 6  # three policies and three passwords
_SEEDS: Final = 3
_SEED_BYTES: Final = 64


def are_different_tpms(state: bytes, other: bytes) -> bool:
    """False also for an unknown format, so that a new libtpms cannot stop the copies."""
    seeds = _seeds(state)
    other_seeds = _seeds(other)
    return seeds is not None and other_seeds is not None and seeds.isdisjoint(other_seeds)


def _seeds(state: bytes) -> set[bytes] | None:
    start = state.find(_MAGIC)
    if start < 0:
        return None
    offset = start + _FIXED_BYTES
    fields = []
    for _ in range(_FIELDS_BEFORE_SEEDS + _SEEDS):
        if offset + _SIZE.size > len(state):
            return None
        (size_bytes,) = _SIZE.unpack_from(state, offset)
        offset += _SIZE.size
        fields.append(state[offset : offset + size_bytes])
        offset += size_bytes
    seeds = fields[_FIELDS_BEFORE_SEEDS:]
    return set(seeds) if all(len(seed) == _SEED_BYTES for seed in seeds) else None
