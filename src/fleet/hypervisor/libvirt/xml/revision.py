"""The revision of the record in a domain's metadata.

stored(0.5.0): a domain with a filtered interface shows the revision before its own, and has the true one in
`exact_revision`. The next write of its record removes that attribute.
"""

from collections.abc import Mapping
from typing import Final

EXACT_REVISION: Final = "exact_revision"


def revision_in(metadata: Mapping[str, str]) -> int | None:
    """stored(0.5.0): its writes kept `exact_revision`, so the attribute may belong to an earlier record."""
    shown = metadata.get("revision", "")
    exact = metadata.get(EXACT_REVISION)
    if exact and shown == _before(int(exact)):
        return int(exact)
    return int(shown) if shown else None


def _before(revision: int) -> str:
    return str(revision - 1) if revision else ""
