"""Public SSH keys: from the forms in which people have them to one line of `authorized_keys`."""

import base64
import re
import unicodedata
from collections.abc import Iterable
from typing import Final

SSH_KEYS_MAX: Final = 32
FILE_LINES_MAX: Final = 2000
SSH_KEY_CHARACTERS_MAX: Final = 16_384
RFC4716_BEGIN: Final = "---- BEGIN SSH2 PUBLIC KEY ----"  # as PuTTYgen and `ssh-keygen -e` save a key
RFC4716_END: Final = "---- END SSH2 PUBLIC KEY ----"
KEY_START: Final = re.compile(r"(ssh-|ecdsa-|sk-)[\w@.-]{1,60}\s+AAAA")

_EXAMPLE: Final = "'ssh-ed25519 AAAA... me@host'"
_DAMAGED: Final = "is cut off or damaged; copy it again, without spaces or line breaks in its long middle part"
_LOADED_BY_LIBRARY: Final = ("ssh-rsa", "ssh-ed25519", *(f"ecdsa-sha2-nistp{bits}" for bits in (256, 384, 521)))
# `cryptography` has deprecated DSA, and refuses some security keys and certificates that OpenSSH uses. For those, only
# the fields are counted (RFC 4253, and OpenSSH's PROTOCOL.u2f and PROTOCOL.certkeys).
_KEY_FIELDS: Final = {
    "ssh-rsa": 2,
    "ssh-dss": 4,
    "ssh-ed25519": 1,
    "ecdsa-sha2-": 2,
    "sk-ssh-ed25519": 2,
    "sk-ecdsa-sha2-": 3,
}
_CERTIFICATE: Final = "-cert-v01@openssh.com"
_STRING: Final = None  # a field that begins with its length; the others have a fixed number of bytes
# Serial, type, id, principals, validity; then options, extensions, a reserved field, the authority and its signature.
_CERTIFICATE_TAIL: Final = (8, 4, _STRING, _STRING, 16, *[_STRING] * 5)


def is_private_key(text: str) -> bool:
    return "PRIVATE KEY" in text or "PuTTY-User-Key-File-" in text


def key_entries(text: str) -> dict[int, str]:
    """Return each key of a file by the number of its first line. A key in PuTTY's format has several."""
    if is_private_key(text) or text.lstrip().startswith("-----BEGIN"):
        return {1: text}
    entries: dict[int, list[str]] = {}
    block_start = None
    for number, line in enumerate(text.replace("\ufeff", "").splitlines(), 1):  # joined files have several BOMs
        if block_start is not None:
            entries[block_start].append(line)
            if RFC4716_END in line:
                block_start = None
        elif line.strip()[:1] not in {"", "#"}:
            entries[number] = [line]
            if RFC4716_BEGIN in line:
                block_start = number
    return {number: "\n".join(lines) for number, lines in entries.items()}


def parse_ssh_keys(texts: Iterable[str]) -> list[str]:
    """Return the distinct keys. Each text is one key, or the content of a file with several."""
    keys: list[str] = []
    for text in texts:
        if len(text.splitlines()) > FILE_LINES_MAX:
            raise ValueError(f"has more than {FILE_LINES_MAX} lines; keep only those with keys")
        entries = key_entries(text) or {1: text}
        if len(keys) + len(entries) > SSH_KEYS_MAX:
            raise ValueError(f"has more than {SSH_KEYS_MAX} keys; give the others in the user data")
        for number, entry in entries.items():
            try:
                keys.append(parse_ssh_key(entry))
            except ValueError as error:
                raise ValueError(f"line {number} {error}" if len(entries) > 1 else str(error)) from None
    return [*dict.fromkeys(keys)]


def parse_ssh_key(text: str) -> str:
    """Return the key as `type key comment`. The ValueError continues a sentence that begins with the key's source."""
    if is_private_key(text):
        raise ValueError("is a private key; give the public one, whose file name ends in .pub")
    if len(text.strip()) > SSH_KEY_CHARACTERS_MAX:
        raise ValueError(f"is longer than {SSH_KEY_CHARACTERS_MAX} characters")
    line = _with_plain_spaces(text).strip()
    if line.startswith(RFC4716_BEGIN):
        line = _from_rfc4716(line)
    if line.startswith("-----BEGIN"):
        raise ValueError("is in PEM format; convert it with: ssh-keygen -i -m PKCS8 -f FILE")
    if not line.isprintable():
        raise ValueError(f"must be one line: a type, the key and maybe a comment, such as {_EXAMPLE}")
    kind, _, rest = line.partition(" ")
    encoded, space, comment = rest.lstrip().partition(" ")
    blob = _decoded(encoded)
    if not kind or _kind_of(blob) != kind:
        raise ValueError(_why_no_key(line))
    if not _is_intact(kind, encoded, blob):
        raise ValueError(_DAMAGED)
    return f"{kind} {encoded}{space}{comment}"


def _with_plain_spaces(text: str) -> str:
    """Web pages and editors put in tabs, no-break spaces, and invisible marks such as a BOM."""
    if text.isprintable():
        return text
    visible = (character for character in text if unicodedata.category(character) != "Cf")
    return re.sub(r"[^\S\r\n]", " ", "".join(visible))


def _from_rfc4716(block: str) -> str:
    if not block.endswith(RFC4716_END):
        raise ValueError("is only a part of a key in PuTTY's format; convert its file with: ssh-keygen -i -f FILE")
    inner = block.removeprefix(RFC4716_BEGIN).removesuffix(RFC4716_END)
    lines = re.sub(r"\\\r?\n", "", inner).splitlines()  # a backslash continues a header
    encoded = "".join(line.strip() for line in lines if ":" not in line)
    headers = (line.partition(":") for line in lines)
    comment = next((value for name, _, value in headers if name.strip().lower() == "comment"), "")
    kind = _kind_of(_decoded(encoded))
    if not kind:
        raise ValueError(_DAMAGED)
    return " ".join([kind, encoded, comment.strip().strip('"')]).strip()


def _decoded(encoded: str) -> bytes:
    try:
        return base64.b64decode(encoded, validate=True)
    except ValueError:
        return b""


def _kind_of(blob: bytes) -> str:
    """An encoded key repeats its type, after a length of four bytes."""
    length = int.from_bytes(blob[:4])
    return blob[4 : 4 + length].decode("ascii", "replace") if 4 + length <= len(blob) else ""


def _why_no_key(line: str) -> str:
    found = KEY_START.search(line)
    if found is None:
        return f"is not a public SSH key; one looks like {_EXAMPLE}"
    if found.start() == 0:
        return _DAMAGED
    # Dropping the options would grant more than the line says.
    return (
        "has options or other text before its type; remove that. cloud-init would not apply options to root, "
        "so give a restricted key in the user data, under ssh_authorized_keys"
    )


def _is_intact(kind: str, encoded: str, blob: bytes) -> bool:
    if kind not in _LOADED_BY_LIBRARY:
        return _has_whole_fields(kind, blob)
    from cryptography.hazmat.primitives.serialization import load_ssh_public_key  # noqa: PLC0415 - slow to import

    try:
        load_ssh_public_key(f"{kind} {encoded}".encode())
    except (ValueError, NotImplementedError):
        return False
    return True


def _has_whole_fields(kind: str, blob: bytes) -> bool:
    key_fields = next((count for start, count in _KEY_FIELDS.items() if kind.startswith(start)), None)
    if key_fields is None:  # a type that is newer than this table
        return len(blob) > 4 + len(kind)
    layout: list[int | None] = [_STRING] * (1 + key_fields)  # the type comes first
    if kind.endswith(_CERTIFICATE):
        layout += [_STRING, *_CERTIFICATE_TAIL]  # a nonce precedes the key
    at = 0
    for size in layout:
        at += 4 + int.from_bytes(blob[at : at + 4]) if size is None else size
    return at == len(blob)
