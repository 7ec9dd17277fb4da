"""The environment of an outside program follows its pins. The program here is a local wheel, so no index is asked."""

import hashlib
import subprocess
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.provision import Missing
from tests.support.programs import outside_tools

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def local_index(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(outside_tools, "REQUIREMENTS", tmp_path)
    monkeypatch.setattr(outside_tools, "ENVIRONMENTS", tmp_path / "tools")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))


def publish(folder: Path, version: str) -> Path:
    """Write and pin the wheel of a command that prints its version."""
    wheel = folder / f"greeter-{version}-py3-none-any.whl"
    about = f"greeter-{version}.dist-info"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("greeter.py", f"def main(): print({version})")
        archive.writestr(f"{about}/METADATA", f"Metadata-Version: 2.1\nName: greeter\nVersion: {version}\n")
        archive.writestr(f"{about}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{about}/entry_points.txt", "[console_scripts]\ngreeter = greeter:main\n")
        archive.writestr(f"{about}/RECORD", "")
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    (folder / "greeter.txt").write_text(f"greeter=={version} --hash=sha256:{digest}\n")
    return wheel


def greeting() -> str:
    return subprocess.check_output([outside_tools.bin_folder("greeter") / "greeter"], text=True).strip()


def test_environment_is_built_once_for_each_set_of_pins(tmp_path: Path) -> None:
    wheel = publish(tmp_path, "1")
    with ThreadPoolExecutor() as pool:
        at_once = [pool.submit(greeting) for _ in range(3)]
    assert [run.result() for run in at_once] == ["1", "1", "1"]

    wheel.unlink()
    assert isinstance(outside_tools.install("greeter"), Path)

    publish(tmp_path, "2").unlink()
    assert isinstance(outside_tools.install("greeter"), Missing)

    publish(tmp_path, "3")
    assert greeting() == "3"
