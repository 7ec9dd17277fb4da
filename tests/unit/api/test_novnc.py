"""Serving noVNC, and the policy of the screen's frame."""

from dataclasses import replace
from pathlib import Path

import pytest

from fleet.api import novnc
from tests.support.api.api_client import admin_on_sqlite

PACKAGE = ("core/rfb.js", "vendor/pako/lib/zlib/inflate.js", "vendor/pako/README.md", "app/ui.js", "vnc.html")


def install(folder: Path, version: str = "1.3") -> Path:
    for name in PACKAGE:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{name} {version}")
    return folder


@pytest.fixture
def client(tmp_path):
    with admin_on_sqlite(tmp_path) as admin:
        state = admin.client.app.state
        settings = replace(state.context.settings, novnc_path=str(tmp_path / "novnc"))
        state.context = replace(state.context, settings=settings)
        yield admin.client


def test_only_the_library_is_served_as_soon_as_it_is_there(client, tmp_path):
    assert client.get("/screen/status").json() == {"installed": False}
    assert client.get("/screen/novnc/core/rfb.js").status_code == 404

    install(tmp_path / "novnc")
    (tmp_path / "beside.js").touch()

    assert client.get("/screen/status").json() == {"installed": True}
    assert client.get("/screen/novnc/core/rfb.js").text == "core/rfb.js 1.3"
    names = (*PACKAGE, "core/%2e%2e/%2e%2e/beside.js", f"{tmp_path}/beside.js")
    assert [name for name in names if client.get(f"/screen/novnc/{name}").is_success] == list(PACKAGE[:2])


def test_frame_has_no_origin_and_no_connection_and_only_its_files_allow_cors(client, tmp_path):
    install(tmp_path / "novnc")
    policy = client.get("/screen/").headers["content-security-policy"]

    assert dict(part.split(" ", 1) for part in policy.split("; ")) == {
        "sandbox": "allow-scripts",
        "default-src": "'none'",
        "script-src": "'self'",
        "style-src": "'self' 'unsafe-inline'",
        "img-src": "data:",
        "base-uri": "'none'",
        "form-action": "'none'",
        "frame-ancestors": "'self'",
    }
    paths = ("/screen/frame.js", "/screen/novnc/core/rfb.js", "/screen/status", "/", "/lib/api.js")
    assert [path for path in paths if "access-control-allow-origin" in client.get(path).headers] == list(paths[:2])


def test_installed_package_comes_before_the_unpacked_copy(tmp_path, monkeypatch):
    monkeypatch.setattr(novnc, "USUAL_FOLDERS", (tmp_path / "installed", tmp_path / "unpacked"))
    assert not novnc.read("")

    install(tmp_path / "unpacked", "1.3")
    assert novnc.read("")[novnc.MAIN].endswith(b"1.3")

    install(tmp_path / "installed", "1.6")
    assert novnc.read("")[novnc.MAIN].endswith(b"1.6")
    assert not novnc.read(str(tmp_path / "configured"))
