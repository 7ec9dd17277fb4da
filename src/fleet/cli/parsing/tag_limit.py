"""`--tag` as the limit of a key or a grant."""

from typing import Annotated

from typer import Option

from fleet.cli.outcome import Misused

# A list, because the parser would silently keep the last of two tags.
TagLimitOption = Annotated[
    list[str] | None,
    Option("--tag", metavar="K[=V]", help="Limit a viewer or an operator to the guests with this tag; only one"),
]


def only_tag(tags: list[str] | None) -> str | None:
    if not tags:
        return None
    if len(tags) > 1:
        raise Misused("--tag can be given only once", "give those guests one tag in common")
    if not tags[0].strip():
        raise Misused("--tag must not be empty", "is a shell variable unset?")
    return tags[0]
