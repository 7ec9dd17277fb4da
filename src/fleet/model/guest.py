"""What a guest is given (SSH keys, user data), and what the ledger tells its node about it."""

import base64
import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fleet.model.lifecycle import InstanceState

SSH_KEYS_MAX = 32
SSH_KEY_CHARACTERS_MAX = 16_384
USER_DATA_BYTES_MAX = 65_536


def parse_ssh_key(text: str) -> str:
    key = text.strip()
    if "PRIVATE KEY" in key:
        raise ValueError("is a private key; give the public one, whose file name ends in .pub")
    if len(key) > SSH_KEY_CHARACTERS_MAX or not key.isprintable():
        raise ValueError("must be one line: a type, the key and maybe a comment, such as 'ssh-ed25519 AAAA... me@host'")
    kind, _, rest = key.partition(" ")
    try:
        blob = base64.b64decode(rest.partition(" ")[0], validate=True)
    except ValueError:
        blob = b""
    # The encoded key repeats its type, after a length of four bytes.
    if not kind or not blob.startswith(len(kind).to_bytes(4) + kind.encode()):
        raise ValueError("is not a public SSH key; one looks like 'ssh-ed25519 AAAA... me@host'")
    return key


def parse_user_data(value: str) -> str:
    if len(value.encode()) > USER_DATA_BYTES_MAX:
        raise ValueError(f"must be at most {USER_DATA_BYTES_MAX // 1024} KiB")
    if any(not character.isprintable() and character not in "\t\n\r" for character in value):
        raise ValueError("must not hold control characters")
    return value


def user_data_digest(user_data: str) -> str:
    return hashlib.sha256(user_data.encode()).hexdigest()


@dataclass(frozen=True, slots=True)
class Guest:
    uuid: str
    namespace: str
    node_id: int
    state: InstanceState
    facts: Mapping[str, Any]  # `InstanceView.guest`
    next_size: Mapping[str, Any]
    memory_mb: int
    updated_at_us: int
    sleeping: bool = False
    revision: int | None = None  # None: the API is of an older release
    adopted: bool = False
    name: str = ""
    pause_reason: str | None = None
    panicked: bool = False
    lost_user_data_sha256: str | None = None  # the ledger was rebuilt, and only the guest's seed has its user data
