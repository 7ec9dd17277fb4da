"""A folder's files as text that fits into a JSON document."""

import base64
import zlib
from collections.abc import Mapping
from pathlib import Path


def pack(folder: Path) -> dict[str, str]:
    """Return the content of each file by its path in the folder."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    return {
        str(file.relative_to(folder)): base64.b64encode(zlib.compress(file.read_bytes())).decode() for file in files
    }


def unpack(files: Mapping[str, str], folder: Path) -> None:
    for name, content in files.items():
        file = folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(zlib.decompress(base64.b64decode(content)))
