"""A piece of the log of a guest's serial console."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ConsolePart:
    content: bytes
    next_offset: int  # keeps growing across log rotations
