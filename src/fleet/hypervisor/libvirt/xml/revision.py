"""The revision of the record in a domain's metadata.

compat(0.4.0): its worker cannot remove a filter whose name it does not know, so `--filter off` would do nothing. But it
puts its own filters in place whenever it writes the record of a filtered guest. So such a domain shows that worker the
revision before its own, and is rewritten as soon as the node is rolled back.
"""

from collections.abc import Mapping
from typing import Final

from fleet.model.domain import DomainRecord
from fleet.model.interfaces import has_filter

_SHOWN: Final = "revision"
_EXACT: Final = "exact_revision"


def revision_metadata(record: DomainRecord) -> dict[str, str]:
    if record.revision is None:
        return {_SHOWN: ""}
    if has_filter(record.request):
        return {_SHOWN: _before(record.revision), _EXACT: str(record.revision)}
    return {_SHOWN: str(record.revision)}


def revision_in(metadata: Mapping[str, str]) -> int | None:
    """A write keeps the attributes that it does not set, so the exact revision may belong to an earlier record."""
    shown = metadata.get(_SHOWN, "")
    exact = metadata.get(_EXACT)
    if exact and shown == _before(int(exact)):
        return int(exact)
    return int(shown) if shown else None


def _before(revision: int) -> str:
    """A new instance has the revision 0, and a domain without a revision counts as outdated too."""
    return str(revision - 1) if revision else ""
