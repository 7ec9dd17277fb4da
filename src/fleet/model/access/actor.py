"""The author of a change."""

from typing import NewType

Actor = NewType("Actor", str)
"""`NAMESPACE/KEY`, `NAMESPACE/person:NAME`, `node:NAME`, or the name of a part of fleet."""
