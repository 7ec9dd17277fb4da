"""The operator's mail. What the operator knows comes only from the text of the messages."""

import re

from fleet.model.conditions.notification import Message, NotifyTarget

_OPEN_ENTRY = re.compile(r"^- [A-Z]+: (?P<sentence>.*)\n  Next: .*\n  Since .* ID: (?P<id>\S+)$", re.MULTILINE)


class Mailbox:
    def __init__(self, site) -> None:
        self._site = site
        self._messages: list[tuple[float, str]] = []
        self._open: dict[str, str] = {}  # the sentences of the conditions that no message has ended, by id

    def send(self, _target: NotifyTarget, message: Message) -> str | None:
        if not self._site.is_caller_connected():
            return "the mail server does not answer"
        self._site.record(f"mail: {message.subject}", is_change=False)
        present, _heading, rest = message.body.partition("No longer true:")
        ended, _heading, _cordons = rest.partition("Still cordoned:")
        self._messages.append((self._site.clock(), f"{message.subject}\n{present}"))
        self._open = {key: sentence for key, sentence in self._open.items() if sentence not in ended}
        self._open |= {entry["id"]: entry["sentence"] for entry in _OPEN_ENTRY.finditer(present)}
        return None

    def has_named(self, pattern: str, since: float) -> bool:
        """Whether an open condition or a message since then matches."""
        texts = [f"{sentence} ID: {key}" for key, sentence in self._open.items()]
        texts += [text for sent_at, text in self._messages if sent_at >= since]
        return any(re.search(pattern, text) for text in texts)
