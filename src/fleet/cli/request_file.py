"""The files that describe a new instance: request, affinity, rules, SSH keys and user data."""

import contextlib
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from fleet.cli.data_disk_option import parse_disks
from fleet.cli.network_option import network_fields
from fleet.cli.outcome import Misused
from fleet.cli.output import note
from fleet.cli.sizes import page_size_mb, size_gib, size_mib
from fleet.client.errors import reason
from fleet.config.plain_file import read_plain
from fleet.model.guest import USER_DATA_BYTES_MAX
from fleet.model.ssh_key import KEY_START, RFC4716_BEGIN, RFC4716_END, is_private_key, parse_ssh_key

KEY_FILE_BYTES_MAX: Final = 1024**2
HARDWARE: Final = ("dedicated", "huge_pages", "huge_pages_mb")
TOP_LEVEL: Final = (
    *("name", "namespace", "image", "tags", "affinity", "metadata", "placement_rules", "arch", "strategy"),
    "restart",
    *("sleep_after_idle_seconds", "wait_for_capacity_seconds", "user_data", "networks", "ssh_keys", "unique_name"),
    *("snapshot", "snapshot_every_seconds", "snapshot_keep", "custom_resources", "data_disks"),
    *HARDWARE,
)
KEYS: Final = {
    "": (*TOP_LEVEL, "resources", "placement"),
    "resources.": (
        *("cpus", "memory", "disk", "storage", "data_disks", "region"),
        *("gpu", "gpus", "gpu_kind", "gpu_profile", "custom_resources"),
        *HARDWARE,
    ),
    "placement.": ("node", "host", "labels"),
}
API_NAMES: Final = {
    "memory": "memory_mb",
    "disk": "disk_gb",
    "storage": "disk_gb",
    "gpu": "gpus",
    "host": "node",
    "huge_pages": "huge_pages_mb",
}
SYNTAX_HINTS: Final = {
    "\u00a0": "replace the no-break spaces (U+00A0) with spaces",
    r"^\t": "indent with spaces, not tabs",
    r"^ *//": "start comments with #, not //",
    r"^```": "remove the ``` lines",
}


def read_request(path: Path) -> dict[str, Any]:
    """Convert a YAML or JSON request file to the body of `POST /instances`. Report all its errors together."""
    text = read_text(str(path))
    document = None
    with contextlib.suppress(ValueError):  # JSON may be indented with tabs, which YAML forbids.
        document = read_plain(text, json_form=True)
    try:
        body, errors = to_body(document or read_plain(text))
    except ValueError as error:
        hints = [hint for pattern, hint in SYNTAX_HINTS.items() if re.search(pattern, text, re.MULTILINE)]
        raise Misused(f"{path} {error}", "; ".join(hints)) from None
    if errors:
        raise Misused("\n  ".join([f"{path} has errors:", *errors]))
    return body


def to_body(section: Any, prefix: str = "") -> tuple[dict[str, Any], list[str]]:
    """Return the API fields and the errors of a document or one of its sections. The service validates the values."""
    known = ", ".join(sorted(KEYS[prefix]))
    if not isinstance(section, Mapping):
        return {}, [f"{prefix.rstrip('.') or 'the document'}: must be a map; known keys: {known}"]
    body: dict[str, Any] = {}
    errors = []
    for key, value in section.items():
        if key not in KEYS[prefix]:
            errors.append(f"{prefix}{key}: unknown; known: {known}")
        elif f"{key}." in KEYS:
            fields, more = to_body({} if value is None else value, f"{key}.")
            body |= fields if key == "resources" else {key: fields}
            errors += more
        elif key == "networks":
            try:
                body |= network_fields(value)
            except ValueError as error:
                errors.append(f"networks: {error}")
        else:
            field = API_NAMES.get(key, str(key))
            try:
                converted = _convert(field, value)
                if body.setdefault(field, converted) != converted:
                    first = next(other for other in section if API_NAMES.get(other, other) == field)
                    errors.append(f"{prefix}{key}: means the same as {first}, but differs; keep one of them")
            except (ValueError, Misused) as error:
                errors.append(f"{prefix}{key}: {error}")
    return body, errors


def _convert(field: str, value: Any) -> Any:
    if field in {"memory_mb", "disk_gb"}:
        return size_mib(str(value)) if field == "memory_mb" else size_gib(str(value))
    if field == "data_disks":
        return [] if value is None else parse_disks(value)
    if field == "huge_pages_mb":
        return page_size_mb(str(value))
    if field in {"cpus", "gpus"} and (digits := str(value).removesuffix(".0")).isdecimal():
        return int(digits)
    if field == "restart" and value is False:  # YAML 1.1 reads a bare `no` so
        return "no"
    if field == "ssh_keys":
        if not isinstance(value, list) or not all(isinstance(source, str) for source in value):
            raise ValueError("must be a list of public keys or of their files")
        return [key for source in value for key in read_ssh_keys(source)]
    return value


def read_json_option(value: str, flag: str) -> Any:
    """Parse an option that takes JSON or the name of a JSON file."""
    inline = value.lstrip().startswith(("{", "["))
    try:
        return read_plain(value if inline else read_text(value), json_form=True)
    except Misused as error:
        raise Misused(f"{flag} takes JSON or a file: {error}") from None
    except ValueError as error:
        raise Misused(f"{flag}: {'it' if inline else value} {error}") from None


def read_ssh_keys(source: str) -> list[str]:
    """Parse a public key, or a file of them. For a private key file, read the `.pub` file beside it."""
    begins_as_key = source.lstrip().startswith(("ssh-", "ecdsa-", "sk-", "----")) and " " in source.strip()
    if begins_as_key or KEY_START.search(source) or "\n" in source.strip():
        text = source
        source = "the text"
    else:
        text = read_text(source, KEY_FILE_BYTES_MAX)
        if is_private_key(text) and Path(f"{source}.pub").expanduser().is_file():
            note(f"{source} is a private key; {source}.pub is used")
            return read_ssh_keys(f"{source}.pub")
    entries = {1: text} if is_private_key(text) else _key_entries(text)
    if not entries:
        raise Misused(f"{source} holds no SSH key")
    keys = []
    for number, entry in entries.items():
        try:
            keys.append(parse_ssh_key(entry))
        except ValueError as error:
            where = f"{source}, line {number}," if len(entries) > 1 else source
            raise Misused(f"{where} {error}") from None
    return keys


def _key_entries(text: str) -> dict[int, str]:
    """Return each key by the number of its first line. A key in PuTTY's format has several."""
    entries: dict[int, str] = {}
    block_start = None
    for number, line in enumerate(text.replace("\ufeff", "").splitlines(), 1):  # joined files have several BOMs
        if block_start is not None:
            entries[block_start] += f"\n{line}"
            if RFC4716_END in line:
                block_start = None
        elif line.strip()[:1] not in {"", "#"}:
            entries[number] = line
            if RFC4716_BEGIN in line:
                block_start = number
    return entries


def read_user_data(file: str) -> str:
    return read_text(file, USER_DATA_BYTES_MAX)


def read_text(file: str, bytes_max: int | None = None) -> str:
    try:
        with Path(file).expanduser().open("rb") as handle:  # Shells do not expand `--ssh-key=~/key`.
            content = handle.read(bytes_max and bytes_max + 1)
        if bytes_max and len(content) > bytes_max:
            raise Misused(f"{file} is larger than {bytes_max // 1024} KiB")
        return content.decode(json.detect_encoding(content))  # Windows PowerShell writes UTF-16.
    except UnicodeDecodeError:
        raise Misused(f"{file} is not text in UTF-8") from None
    except (OSError, ValueError, RuntimeError) as error:
        raise Misused(f"{file or repr(file)} cannot be read: {reason(error)}") from None
