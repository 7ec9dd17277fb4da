"""Strict pydantic models, and the translation of their errors to `{"field": …, "message": …}`."""

import re
from collections.abc import Callable, Iterable, Mapping, Sized
from itertools import islice
from typing import Any, TypeVar

from pydantic import BaseModel, ConfigDict, ValidationError, model_validator
from pydantic_core import InitErrorDetails, PydanticCustomError

from fleet.model.errors import InvalidRequest
from fleet.model.input_errors import kind_of, quoting_hint
from fleet.model.spelling import suggestion

T = TypeVar("T")
UNKNOWN_FIELDS_MAX = 5
_CHOICES = frozenset({"enum", "literal_error"})
_UNION_MEMBER = re.compile(r"(?:\w+-)?(?:enum|literal)\[.*")  # how pydantic labels one in a location
_MESSAGES = {
    "missing": "is missing",
    "extra_forbidden": "unknown field",
    "uuid_parsing": "is not a uuid",
    "uuid_type": "is not a uuid",
    "int_type": "must be a whole number, not {kind}",
    "int_from_float": "must be a whole number, not {kind}",
    "int_parsing_size": "has too many digits",
    "float_type": "must be a number, not {kind}",
    "bool_type": "must be true or false, not {kind}",
    "string_type": "must be a string, not {kind}{quotes}",
    "dict_type": "must be an object, not {kind}",
    "model_type": "must be an object, not {kind}",
    "model_attributes_type": "must be an object, not {kind}",
    "list_type": "must be a list, not {kind}",
    "tuple_type": "must be a list, not {kind}",
    "greater_than_equal": "{number} is below {ge}, the minimum",
    "less_than_equal": "{number} is above {le}, the maximum",
    "greater_than": "{number} is not above {gt}",
    "less_than": "{number} is not below {lt}",
    "string_too_long": "has {length} characters, at most {max_length} are allowed",
    "string_too_short": "has {length} characters, at least {min_length} are needed",
    "too_long": "has {length} entries, at most {max_length} are allowed",
    "too_short": "has {length} entries, at least {min_length} are needed",
}


class StrictModel(BaseModel):
    """An immutable model that converts no types and refuses unknown fields."""

    model_config = ConfigDict(strict=True, extra="forbid", frozen=True)

    @model_validator(mode="before")
    @classmethod
    def _limit_unknown_fields(cls, body: Any) -> Any:
        """Keep only the first few unknown fields: pydantic would build an error for each of 60,000."""
        known = cls.__pydantic_fields__
        if not isinstance(body, dict) or body.keys() <= known.keys():
            return body
        unknown = islice((name for name in body if name not in known), UNKNOWN_FIELDS_MAX)
        return {name: body[name] for name in (*known, *unknown) if name in body}


def field_of(place: Iterable[str | int]) -> str:
    """Join a location to a name such as `destinations[0]` or `placement.labels[rack]`."""
    name = ""
    for part in place:
        text = f"[{part}]" if isinstance(part, int) else part[:200]
        name += text if not name or text.startswith(("[", ".")) else f".{text}"
    return name


def sentence_of(item: Mapping[str, Any]) -> str:
    """Return the message for one of pydantic's errors."""
    if item["type"] in _CHOICES:
        expected = item["ctx"]["expected"]  # such as `'a', 'b' or 'c'`
        given = item.get("input")
        hint = suggestion(given, re.findall(r"'([^']+)'", expected)) if isinstance(given, str) else ""
        return f"must be {expected}{hint}"
    if item["type"] not in _MESSAGES:
        return str(item["msg"]).removeprefix("Value error, ").replace("Input should be", "must be", 1)
    value = item.get("input")
    length = len(value) if isinstance(value, Sized) else 0
    number = "the number" if length > 20 or (isinstance(value, int) and abs(value) >= 10**20) else value
    words = {"kind": kind_of(value), "quotes": quoting_hint(value), "number": number, "length": length}
    return _MESSAGES[item["type"]].format(**words, **item.get("ctx", {}))


def with_joined_choices(errors: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Pydantic reports each member of a union of enums. Turn those errors into one that lists all values."""
    joined: list[Mapping[str, Any]] = []
    for item in errors:
        if item["type"] not in _CHOICES or not (item["loc"] and _UNION_MEMBER.fullmatch(str(item["loc"][-1]))):
            joined.append(item)
            continue
        place = item["loc"][:-1]
        expected = item["ctx"]["expected"]
        if joined and joined[-1]["loc"] == place and joined[-1]["type"] in _CHOICES:
            earlier = joined.pop()["ctx"]["expected"].replace("' or '", "', '")
            expected = f"{earlier}, {expected}"
        joined.append({**item, "loc": place, "ctx": {"expected": expected}})
    return joined


def problems_of(error: ValidationError) -> list[dict[str, str]]:
    errors = with_joined_choices(error.errors(include_url=False))
    return [{"field": field_of(item["loc"]) or "body", "message": sentence_of(item)} for item in errors]


def parsed(parse: Callable[[Any], T], value: object, path: str) -> T:
    """Run a parser in the validator of field `path`, and pass each problem of its InvalidRequest to pydantic."""
    try:
        return parse(value)
    except InvalidRequest as refused:
        errors: list[InitErrorDetails] = []
        for problem in refused.extra["errors"]:
            rest = problem["field"].removeprefix(path)
            error = PydanticCustomError("fleet", "{message}", problem)
            errors.append({"type": error, "loc": (rest,) if rest else (), "input": None})
        raise ValidationError.from_exception_data(path, errors) from None
