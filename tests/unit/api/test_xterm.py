"""Serving the installed xterm.js, and the policies of the web console and of its terminal's frame."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.api import xterm
from tests.support.api.api_client import admin_on_sqlite

BUNDLED = {"lib/xterm.js": "bundle", "css/xterm.css": "style"}
UNBUNDLED = {
    "lib/xterm.js": 'module.exports = require("./public/Terminal");',
    "lib/public/Terminal.js": 'require("../Buffer");',
    "lib/Buffer.js": 'require("./public/Terminal"); // no line end',
    "lib/Buffer.test.js": 'require("./absent");',
    "lib/xterm.css": "style",
}


def install(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.fixture
def client(tmp_path):
    with admin_on_sqlite(tmp_path) as admin:
        state = admin.client.app.state
        settings = replace(state.context.settings, xterm_path=str(tmp_path / "xterm"))
        state.context = replace(state.context, settings=settings)
        yield admin.client


def policy(answer) -> dict[str, str]:
    return dict(part.split(" ", 1) for part in answer.headers["content-security-policy"].split("; "))


def test_xterm_is_served_as_soon_as_it_is_installed(client, tmp_path):
    assert client.get("/terminal/status").json() == {"installed": False}
    assert client.get("/terminal/xterm.js").status_code == 404

    install(tmp_path / "xterm", BUNDLED)

    assert client.get("/terminal/status").json() == {"installed": True}
    assert client.get("/terminal/xterm.js").text == "bundle"
    assert client.get("/terminal/xterm.css").text == "style"


def test_only_the_frame_has_inline_styles_and_it_has_no_origin_and_no_connection(client):
    page = policy(client.get("/"))
    frame = policy(client.get("/terminal/"))

    assert set(page.values()) == {"'none'", "'self'", "'script'"}
    assert page["frame-ancestors"] == "'none'"
    assert frame == {
        "sandbox": "allow-scripts",
        "default-src": "'none'",
        "script-src": "'self'",
        "style-src": "'self' 'unsafe-inline'",
        "base-uri": "'none'",
        "form-action": "'none'",
        "frame-ancestors": "'self'",
    }


def test_modules_are_bundled_once_each_although_they_require_each_other(tmp_path):
    script = xterm.read(install(tmp_path, UNBUNDLED)).script.decode()

    defined = re.findall(r'"(\S+)"\(module, exports\)', script)
    assert sorted(defined) == ["lib/Buffer.js", "lib/public/Terminal.js", "lib/xterm.js"]
    assert set(re.findall(r'require\("(\S+)"\)', script)) == set(defined)


@pytest.mark.parametrize(("files", "missing"), [(BUNDLED, "css/xterm.css"), (UNBUNDLED, "lib/Buffer.js")])
def test_incomplete_package_counts_as_not_installed(tmp_path, files, missing):
    (install(tmp_path, files) / missing).unlink()

    assert xterm.read(tmp_path) is None
