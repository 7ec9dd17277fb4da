"""The options that work anywhere in a command line."""

from typing import Final

GLOBAL_FLAGS: Final = frozenset({"--json", "--simple", "--csv", "--verbose"})
GLOBAL_OPTIONS: Final = frozenset({"--url", "--key-file", "--admin-key-file", "--ca-file", "--as"})
HELP_OPTIONS: Final = ["--help", "-h"]
