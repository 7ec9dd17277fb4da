"""The API never sees the name of an uploaded file, so the client reads the architecture from it."""

import json

import pytest

from fleet.client import Conflict, InvalidArgument


@pytest.mark.parametrize(
    ("file_name", "options", "arch"),
    [
        ("debian-13-ARM64.qcow2", {}, "arm64"),
        ("Fedora.x86_64.qcow2", {}, "amd64"),
        ("disk.qcow2", {}, None),
        ("debian-13-ppc64el.qcow2", {"arch": "amd64"}, "amd64"),
        ("vmlinuz-arm64", {"initrd": __file__}, None),
    ],
)
def test_architecture_of_a_disk_comes_from_its_file_name(api, client, tmp_path, file_name, options, arch):
    (tmp_path / file_name).touch()
    api.answers.append((409, {"code": "conflict"}, {}))

    with pytest.raises(Conflict):
        client.images.add("base", tmp_path / file_name, **options)

    assert json.loads(api.seen[0].body).get("arch") == arch


def test_disk_for_an_unsupported_architecture_is_refused(client, tmp_path):
    file = tmp_path / "debian-13-ppc64el.qcow2"
    file.touch()

    with pytest.raises(InvalidArgument, match="is for ppc64el"):
        client.images.add("base", file)
