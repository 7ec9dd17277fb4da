"""An event as a sentence. The tables are keyed by the stored message, as docs/reference/events.md writes it."""

import re
from collections.abc import Mapping
from typing import Final

from fleet.sentences import of_cluster, of_instances, of_nodes, of_scheduling
from fleet.sentences.template import Payload, Sentence, fill

SENTENCES: Final[Mapping[str, Sentence]] = {
    **of_scheduling.SENTENCES,
    **of_instances.SENTENCES,
    **of_nodes.SENTENCES,
    **of_cluster.SENTENCES,
}
_PLACEHOLDER: Final = re.compile(r"<(\w+)>")
# The word in the place of `<stage>` becomes the field `stage`.
_PATTERNS: Final = [
    (re.compile(_PLACEHOLDER.sub(r"(?P<\1>\\S+)", message)), sentence)
    for message, sentence in SENTENCES.items()
    if _PLACEHOLDER.search(message)
]
_BOOKKEEPING: Final = frozenset({"usage", "gpus bound to instance"})


def sentence_of(message: str, payload: Payload) -> str:
    """Return the message itself if this release has no words for the event. For a tenant, redact it first."""
    given = {name: value for name, value in payload.items() if value not in (None, "")}
    sentence = SENTENCES.get(message)
    for pattern, candidate in _PATTERNS:
        match = pattern.fullmatch(message)
        if match:
            sentence = candidate
            given |= match.groupdict()
    if sentence is None:
        return message
    try:
        return fill(sentence, given) if isinstance(sentence, str) else sentence(given)
    except (AttributeError, LookupError, TypeError, ValueError):
        # Another release may have stored a field in another form, which must not hide the whole timeline.
        return message


def is_routine(level: str, message: str, payload: Payload) -> bool:
    """Whether a timeline tells the same story without this event."""
    return level == "info" and (message in _BOOKKEEPING or of_scheduling.is_routine_step(message, payload))
