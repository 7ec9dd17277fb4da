"""`sf-client` is another name for `fleet`. Shaken Fist has a program of that name too, which behaves differently."""

import sys
from collections.abc import Mapping, Sequence
from typing import Final

NAME: Final = "sf-client"
HELP: Final = """\
This sf-client is another name for fleet. It is not the client of Shaken Fist:

  - It reads FLEET_URL and FLEET_KEY, not SHAKENFIST_API_URL, ~/.shakenfist or --apiurl.
  - It has fleet's commands and options: `instance stop`, not `poweroff`; `--image`, not `-d 8@image`.
  - With --simple, `instance list` has other columns, and `instance show` prints `name,web`, not `name:web`.

The real client works with fleet too. Install shakenfist-client into a virtual environment of its own, and set
SHAKENFIST_API_URL=https://HOST:13000/sf. See docs/reference/shakenfist.md.
"""
MISTAKEN: Final = "note: this sf-client is fleet's alias, and ignores SHAKENFIST_API_URL; see `sf-client --help`"


def explain(arguments: Sequence[str], environment: Mapping[str, str]) -> None:
    """Say which program this is: before its help, and to someone who seems to mean the other one."""
    if not arguments:
        print(HELP, file=sys.stderr)
    elif list(arguments) in (["--help"], ["-h"], ["help"]):
        print(HELP)
    elif "SHAKENFIST_API_URL" in environment:
        print(MISTAKEN, file=sys.stderr)
