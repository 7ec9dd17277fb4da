"""Reads the installed xterm.js, which draws the web console's terminal, as one script and one style sheet."""

import json
import posixpath
import re
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

MAIN: Final = "lib/xterm.js"
# Debian 12 has version 3.8 only as CommonJS modules: the bundle in its libjs-xterm lacks all but the first.
UNBUNDLED_FILE: Final = "lib/public/Terminal.js"
REQUIRE: Final = re.compile(r'require\("(\.[^"]+)"\)')
LOADER: Final = """
const loaded = {};
function require(name) {
  if (!loaded[name]) {
    loaded[name] = { exports: {} };
    modules[name](loaded[name], loaded[name].exports);
  }
  return loaded[name].exports;
}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Files:
    script: bytes  # defines the global `Terminal`
    style: bytes


def read(folder: Path) -> Files | None:
    """Return None unless `folder` has the whole package. Installing or upgrading it needs no restart."""
    try:
        return _read_version(folder, (folder / MAIN).stat().st_ctime_ns)
    except OSError:
        return None


@lru_cache(maxsize=1)
def _read_version(folder: Path, _changed_at_ns: int) -> Files:
    if (folder / UNBUNDLED_FILE).exists():
        return Files(script=_bundle(folder).encode(), style=(folder / "lib/xterm.css").read_bytes())
    return Files(script=(folder / MAIN).read_bytes(), style=(folder / "css/xterm.css").read_bytes())


def _bundle(folder: Path) -> str:
    """Join the main module and all that it requires. Each is named by its path in `folder`."""
    sources: dict[str, str] = {}
    wanted = [MAIN]
    while wanted:
        name = wanted.pop()
        if name in sources:
            continue
        source = (folder / name).read_text(encoding="utf-8")
        for relative in REQUIRE.findall(source):
            required = posixpath.normpath(posixpath.join(posixpath.dirname(name), f"{relative}.js"))
            source = source.replace(f'require("{relative}")', f"require({json.dumps(required)})")
            wanted.append(required)
        sources[name] = source
    modules = "".join(f"{json.dumps(name)}(module, exports) {{\n{source}\n}},\n" for name, source in sources.items())
    return (
        f"(() => {{\nconst modules = {{\n{modules}}};{LOADER}window.Terminal = require({json.dumps(MAIN)});\n}})();\n"
    )
