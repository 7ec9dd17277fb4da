"""Warnings about SSH keys and user data that are valid, but will not have the effect that their author expects."""

import re
import unicodedata
from collections.abc import Iterator
from typing import Final

from fleet.model.instances.ssh_key import KEY_START
from fleet.model.request import InstanceRequest

# cloud-init compares these with the start of the text, in lower case and without leading white space.
HEADERS: Final = ("#cloud-config", "#!", "#include", "#cloud-boothook", "#part-handler", "## template:")
MIME_HEAD_CHARACTERS: Final = 4096
DEPTH_MAX: Final = 100  # the parser's time grows with the square of the depth
QUICK_CHARACTERS_MAX: Final = 2048

_FALSE_SPACE: Final = re.compile(r"[\u00a0\u2000-\u200b\u202f\u2060\ufeff]")
_FILE_NAME: Final = re.compile(r"[\w~./-]{1,255}")


def guest_warnings(request: InstanceRequest) -> tuple[str, ...]:
    return (*_of_keys(request.ssh_keys), *_of_user_data(request.user_data))


def is_quick_to_check(request: InstanceRequest) -> bool:
    """Whether `guest_warnings` has so little to read that an event loop may call it."""
    return len(request.user_data) + sum(map(len, request.ssh_keys)) <= QUICK_CHARACTERS_MAX


def _of_keys(keys: list[str]) -> Iterator[str]:
    for number, key in enumerate(keys, 1):
        if KEY_START.search(key, pos=key.index(" ")):
            yield f"SSH key {number} has another key in its comment, where it has no effect; give each its own line"


def _of_user_data(text: str) -> Iterator[str]:
    start = text.lstrip().lower()
    if not start or "mime-version:" in text[:MIME_HEAD_CHARACTERS].lower():
        return
    if not start.startswith(HEADERS):
        yield f"cloud-init ignores the user data: {_why_no_header(text.lower())}"
        return
    if start.startswith("#!") and not text.startswith("#!"):
        yield "the script in the user data cannot run: remove the white space before '#!'"
    for number, line in enumerate(text.split("\n"), 1):
        if (found := _FALSE_SPACE.search(line)) and not line.lstrip(" \t").startswith("# "):
            character = f"U+{ord(found[0]):04X} ({unicodedata.name(found[0]).lower()})"
            yield f"line {number} of the user data has {character}, which is no space to YAML or to a shell"
            break
    is_config = start.startswith("#cloud-config") and not start.startswith("#cloud-config-")
    if is_config and (problem := _yaml_problem(text)):
        yield f"cloud-init ignores the user data: {problem}"


def _why_no_header(text: str) -> str:
    if re.match(r"\s*#\s*cloud[\s_-]*config", text):
        return "its first line must be exactly '#cloud-config'"
    for number, line in enumerate(text.split("\n"), 1):
        if line.startswith(("#cloud-config", "#!")):
            return f"the header in line {number} must be the first line"
    if _FILE_NAME.fullmatch(text.strip()):
        return "it looks like a file's name; user_data takes the text itself, and --user-data takes a file"
    return "its first line is neither '#cloud-config' nor '#!' with an interpreter"


def _yaml_problem(text: str) -> str | None:
    """Read only the parser's events. Building the values would let a tenant choose the time and the stack depth."""
    import yaml  # noqa: PLC0415 - slow to import

    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    documents = 0
    depth = 0
    anchors = set()
    try:
        for event in yaml.parse(text, Loader=loader):
            where = f"line {event.start_mark.line + 1}" if event.start_mark else "one line"
            if isinstance(event, yaml.DocumentStartEvent):
                documents += 1
                if documents > 1:
                    return f"a second YAML document begins in {where}"
            elif isinstance(event, yaml.AliasEvent):
                if event.anchor not in anchors:
                    return f"the value in {where} begins with '*', and needs quotes"
            elif isinstance(event, yaml.ScalarEvent | yaml.CollectionStartEvent):
                anchors.add(event.anchor)
                is_empty = isinstance(event, yaml.ScalarEvent) and not event.value
                if depth == 0 and not (is_empty or isinstance(event, yaml.MappingStartEvent)):
                    return "it must be a YAML map, with lines such as 'packages: [nginx]'"
                if event.tag and event.tag.startswith("!") and event.tag != "!":
                    return f"the value in {where} begins with '!', and needs quotes"
            if isinstance(event, yaml.CollectionStartEvent):
                depth += 1
            elif isinstance(event, yaml.CollectionEndEvent):
                depth -= 1
            if depth > DEPTH_MAX:
                return None
    except yaml.MarkedYAMLError as error:
        where = f" in line {error.problem_mark.line + 1}" if error.problem_mark else ""
        return f"it is not valid YAML{where}: {error.problem}"
    except (yaml.YAMLError, ValueError):
        return "it is not valid YAML"
    return None
