"""User data and keys that are accepted, but would not work."""

from __future__ import annotations

import pydantic
import pytest

from fleet.model.instances.guest_warnings import guest_warnings
from fleet.model.request import InstanceRequest

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g me@host"


def warnings(**fields: object) -> tuple[str, ...]:
    return guest_warnings(InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **fields}))


@pytest.mark.parametrize(
    "text",
    [
        "",
        "#cloud-config\n",
        "\ufeff#cloud-config\r\npackages: [nginx]\r\n",
        "\n#Cloud-Config\n---\nusers: &all [a]\nagain: *all\ndata: !!binary aGk=\n",
        "#cloud-config\n# a\u00a0note\nmotd: 👩\u200d💻 soft\u00adhyphen\n",
        "#cloud-config-archive\n- content: x\n",
        "#!/bin/sh\r\necho: [\r\n\f",
        "## template: jinja\n#cloud-config\n{% if true %}\n",
        'Content-Type: multipart/mixed; boundary="b"\nMIME-Version: 1.0\n',
        pytest.param("#cloud-config\na: " + "[" * 200 + "]" * 200, id="deep"),
    ],
)
def test_no_warning(text: str) -> None:
    assert warnings(user_data=text, ssh_keys=[KEY]) == ()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("# cloud-config\npackages: [nginx]\n", "exactly '#cloud-config'"),
        ("# web servers\n#cloud-config\n", "line 2 must be the first"),
        ("---\n#cloud-config\n", "line 2 must be the first"),
        ("packages: [nginx]\n", "neither '#cloud-config' nor '#!'"),
        ("files/web.yaml", "a file's name"),
        ("\n#!/bin/sh\n", "white space before '#!'"),
        ("#cloud-config\nruncmd:\n\t- ls\n", "not valid YAML in line 3"),
        ("#cloud-config\n- ls\n", "must be a YAML map"),
        ("#cloud-config\na: 1\n---\nb: 2\n", "second YAML document"),
        ("#cloud-config\npassword: *secret\n", "begins with '*'"),
        ("#cloud-config\npassword: !secret\n", "begins with '!'"),
        ("#cloud-config\nruncmd:\n\u00a0 a: ls\n", "line 3 of the user data has U+00A0"),
    ],
)
def test_warning_names_the_cause(text: str, cause: str) -> None:
    assert cause in warnings(user_data=text)[0]


def test_joined_keys_get_a_warning() -> None:
    [warning] = warnings(ssh_keys=[KEY, KEY + KEY])
    assert warning.startswith("SSH key 2 has another key in its comment")


def test_control_character_is_refused_with_its_line() -> None:
    with pytest.raises(pydantic.ValidationError, match=r"line 2 has U\+0000"):
        warnings(user_data="#!/bin/sh\n\0")
