"""Parsers for configuration values. Reals are exact decimals, so no limit loses a unit to floating point."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

LIST_CHARACTERS_MAX: Final = 1000  # the ledger stores no longer value


@dataclass(frozen=True, slots=True)
class Parser:
    accepted: str  # describes the valid values, in errors and in the reference
    read: Callable[[str], Any]  # raises ValueError


def decimal(low: int, high: int, *, above_low: bool = False) -> Parser:
    def read(text: str) -> Decimal:
        if not re.fullmatch(r"[+-]?[0-9]{1,15}(\.[0-9]{1,15})?", text):
            raise ValueError("is not a plain decimal number")
        number = Decimal(text)
        if number != round(number, 3):
            raise ValueError("has more than 3 decimal places")
        if not low <= number <= high or (above_low and number == low):
            raise ValueError("is out of range")
        return number

    lower = f"above {low}" if above_low else f"from {low}"
    return Parser(f"a decimal number {lower} up to {high} with at most 3 decimal places", read)


def whole(low: int, high: int) -> Parser:
    def read(text: str) -> int:
        if not re.fullmatch(r"[+-]?[0-9]{1,15}", text):
            raise ValueError("is not a whole number")
        if not low <= int(text) <= high:
            raise ValueError("is out of range")
        return int(text)

    return Parser(f"a whole number from {low} to {high}", read)


def matching(pattern: str, accepted: str, convert: Callable[[str], Any] = str) -> Parser:
    def read(text: str) -> Any:
        if not re.fullmatch(pattern, text, re.ASCII) or not text.isprintable():
            raise ValueError("is not valid")
        return convert(text)

    return Parser(accepted, read)


def one_of(*choices: str) -> Parser:
    return matching("(?i)" + "|".join(choices), "one of " + ", ".join(choices), str.lower)


def or_unlimited(parser: Parser) -> Parser:
    accepted = f"{parser.accepted}, or the word unlimited"
    return Parser(accepted, lambda text: None if text.lower() == "unlimited" else parser.read(text))


def or_word(parser: Parser, word: str) -> Parser:
    return Parser(
        f"{parser.accepted}, or the word {word}", lambda text: word if text.lower() == word else parser.read(text)
    )


def or_empty(parser: Parser, value: object = "") -> Parser:
    return Parser(f"{parser.accepted}; may be empty", lambda text: parser.read(text) if text else value)


def list_of(parser: Parser, characters_max: int = LIST_CHARACTERS_MAX) -> Parser:
    def read(text: str) -> tuple[Any, ...]:
        if len(text) > characters_max:
            raise ValueError(f"has more than {characters_max} characters")
        parts = text.split(",") if text else []
        return tuple(dict.fromkeys(parser.read(part.strip()) for part in parts))

    return Parser(f"{parser.accepted}; several are separated by commas; may be empty", read)


FLAG = matching(
    "(?i)yes|no|true|false|1|0", "yes, no, true, false, 1 or 0", lambda text: text.lower() in {"yes", "true", "1"}
)
