"""Printing and following the log of a guest's serial console."""

import sys
import time
from collections.abc import Iterator, Mapping
from typing import Any, Final

from fleet.cli.printing.output import note, strip_escapes
from fleet.cli.session import CliContext
from fleet.client import ApiError

CONSOLE_BYTES: Final = 262_144
FOLLOW_SECONDS: Final = 0.5
TRANSIENT_CODES: Final = frozenset({"worker_unavailable", "queue_unavailable", "database_unavailable"})


def print_log(cli: CliContext, instance: Mapping[str, Any], *, follow: bool) -> None:
    if follow and instance["state"] != "running":
        note(f"{instance['name']} is {instance['state']}; waiting for its next start")
    # Use the uuid: another instance may take the name meanwhile.
    chunks = _read_console(cli, f"/instances/{instance['uuid']}/console", follow=follow)
    if not cli.output.is_json:
        texts = (chunk["content"] for chunk in chunks)
        for text in strip_escapes(texts) if sys.stdout.isatty() else texts:
            print(text, end="", flush=True)
    elif follow:
        for chunk in chunks:
            cli.output.json(chunk)
    else:
        content = ""
        offset = 0
        for chunk in chunks:
            content = content + chunk["content"]
            offset = chunk["next_offset"]
        cli.output.json({"content": content, "next_offset": offset})


def _read_console(cli: CliContext, path: str, *, follow: bool) -> Iterator[Mapping[str, Any]]:
    offset = 0
    outage_reported = False
    while True:
        try:
            chunk = cli.api.get(path, offset=offset, limit=CONSOLE_BYTES)
        except ApiError as refusal:
            if not follow or offset == 0 or refusal.code not in TRANSIENT_CODES:
                raise
            if not outage_reported:
                note(f"{refusal.message}; waiting for it")
            outage_reported = True
        else:
            offset = chunk["next_offset"]
            outage_reported = False
            if chunk["content"]:
                yield chunk
                continue
        if not follow:
            return
        time.sleep(FOLLOW_SECONDS)
