"""Public keys in the forms that people have, with ssh-keygen as the judge of what OpenSSH can use."""

from __future__ import annotations

import base64
import shutil
import subprocess
import textwrap
from pathlib import Path

import pydantic
import pytest

from fleet.model.instances.ssh_key import RFC4716_BEGIN, RFC4716_END, parse_ssh_key
from fleet.model.request import InstanceRequest, parse_stored_request


def key_of(kind: str, *fields: bytes) -> str:
    blob = b"".join(len(field).to_bytes(4) + field for field in (kind.encode(), *fields))
    return f"{kind} {base64.b64encode(blob).decode()}"


def number(value: int) -> bytes:
    return value.to_bytes(value.bit_length() // 8 + 1)


BARE = key_of("ssh-ed25519", bytes(range(32)))
KEY = f"{BARE} me@host"
RSA = key_of("ssh-rsa", number(35), number(2**2047 + 1))
DSA = key_of("ssh-dss", number(2**2047 + 1), number(2**159 + 1), number(2), number(3))
SECURITY_KEY = key_of("sk-ssh-ed25519@openssh.com", bytes(32), b"example.org")
PUTTY = "\r\n".join([RFC4716_BEGIN, 'Comment: "me@\\', 'host"', *textwrap.wrap(BARE.split()[1], 64), RFC4716_END])


def cut(key: str) -> str:
    """Drop whole groups of base64, so that the rest still decodes."""
    kind, encoded, *_ = key.split()
    return f"{kind} {encoded[:-8]}"


@pytest.mark.parametrize(
    "given",
    [
        f"\ufeff{KEY}\r\n",
        KEY.replace(" ", "\t"),
        KEY.replace(" ", "  ", 1),
        KEY.replace(" ", "\u00a0"),
        KEY.replace("AAAAI", "AAA\u200bAI"),
        PUTTY,
    ],
)
def test_other_forms_become_the_plain_line(given: str) -> None:
    assert given != KEY
    assert parse_ssh_key(given) == KEY


@pytest.mark.parametrize(
    "key", [BARE, f"{BARE}  two  spaces, Zoë", f"{KEY}{RSA}", RSA, DSA, SECURITY_KEY, key_of("ssh-future", b"x")]
)
def test_usable_key_is_kept_as_it_is(key: str) -> None:
    assert parse_ssh_key(key) == key


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        *((cut(key), "cut off") for key in (KEY, RSA, DSA, SECURITY_KEY)),
        (RSA[:81], "cut off"),
        (" ".join(textwrap.wrap(RSA, 80)), "without spaces"),
        (key_of("ecdsa-sha2-nistp256", b"nistp256", b"\4" + bytes(64)), "damaged"),
        (f'from="192.0.2.0/24",no-pty {KEY}', "has options"),
        (f"{KEY}\n{RSA}", "must be one line"),
        (RFC4716_BEGIN, "ssh-keygen -i"),
        ("-----BEGIN PUBLIC KEY-----", "PEM"),
        ("PuTTY-User-Key-File-3: ssh-ed25519", "private key"),
        ("", "is not a public SSH key"),
    ],
)
def test_refusal_names_the_cause(given: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        parse_ssh_key(given)


@pytest.mark.skipif(not shutil.which("ssh-keygen"), reason="needs ssh-keygen")
def test_keys_and_certificates_of_openssh_pass_unless_they_are_cut(tmp_path: Path) -> None:
    def keygen(*arguments: str) -> None:
        subprocess.run(["ssh-keygen", "-q", *arguments], cwd=tmp_path, check=True, capture_output=True)

    keygen("-t", "ed25519", "-N", "", "-f", "ed25519")
    keygen("-t", "ecdsa", "-b", "521", "-N", "", "-f", "ecdsa")
    (tmp_path / "rsa.pub").write_text(RSA)
    (tmp_path / "sk.pub").write_text(SECURITY_KEY)
    keygen("-s", "ed25519", "-I", "me", "-n", "root", "ed25519.pub", "ecdsa.pub", "rsa.pub", "sk.pub")

    keys = [file.read_text().strip() for file in tmp_path.glob("*.pub")]
    assert len(keys) == 8
    for key in keys:
        assert parse_ssh_key(key) == key
        with pytest.raises(ValueError, match="cut off"):
            parse_ssh_key(cut(key))


def test_only_a_new_request_is_refused_for_a_damaged_key() -> None:
    body = {"cpus": 1, "memory_mb": 64, "ssh_keys": [cut(RSA)]}

    assert parse_stored_request(body).ssh_keys == [cut(RSA)]
    with pytest.raises(pydantic.ValidationError, match="cut off"):
        InstanceRequest.model_validate(body)
