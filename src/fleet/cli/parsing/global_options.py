"""The options that work anywhere in a command line."""

from typing import Any, Final

GLOBAL_FLAGS: Final = frozenset({"--json", "--simple", "--csv", "--verbose"})
GLOBAL_OPTIONS: Final = frozenset({"--url", "--key-file", "--admin-key-file", "--ca-file", "--as"})
HELP_OPTIONS: Final = ["--help", "-h"]


def is_given(ctx: Any, name: str) -> bool:
    """Whether the line or the environment has the option. Otherwise a stored login may replace its default."""
    source = ctx.get_parameter_source(name)
    return source is not None and source.name != "DEFAULT"
