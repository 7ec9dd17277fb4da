"""`./dev docs` builds the manual as a site with search. Arguments go to Sphinx, and any warning fails the build."""

import base64
import hashlib
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Final

from sphinx.cmd.build import build_main

ROOT: Final = Path(__file__).parents[2]
BUILD: Final = ROOT / "build"
SITE: Final = BUILD / "manual"
MERMAID: Final = "mermaid@11.12.1"
MERMAID_SHA512: Final = "UlIZrRariB11TY1RtTgUWp65tphtBv4CSq7vyS2ZZ2TgoMjs2nloq+wFqxiwcxlhHUvs7DPGgMjs2aeQxz5h9g=="
MERMAID_MODULE: Final = "mermaid.esm.min.mjs"
DOWNLOAD_SECONDS_MAX: Final = 300


def unpack_mermaid(folder: Path) -> None:
    """Copy the modules that draw diagrams from npm's package, so that the site needs no internet."""
    with tempfile.TemporaryDirectory() as downloads:
        command = ["npm", "pack", "--silent", MERMAID]
        subprocess.run(command, cwd=downloads, stdout=subprocess.DEVNULL, timeout=DOWNLOAD_SECONDS_MAX, check=True)
        [package] = Path(downloads).iterdir()
        if hashlib.sha512(package.read_bytes()).digest() != base64.b64decode(MERMAID_SHA512):
            raise SystemExit(f"{MERMAID} does not have its pinned digest")
        with tarfile.open(package) as archive:
            for member in archive:
                if "mermaid.esm.min" in member.name and member.name.endswith(".mjs"):
                    archive.extract(member, downloads)
        shutil.copytree(Path(downloads, "package/dist"), folder)


def mermaid_options() -> list[str]:
    folder = SITE / "_static" / MERMAID
    if not folder.exists():
        try:
            unpack_mermaid(folder)
        except (OSError, subprocess.SubprocessError) as error:
            print(
                f"npm could not get {MERMAID} ({error}), so the pages will load it from the internet", file=sys.stderr
            )
            return []
    return ["--define", f"mermaid_use_local={MERMAID}/{MERMAID_MODULE}"]


def main(arguments: list[str]) -> int:
    options = ["--conf-dir", str(Path(__file__).parent), "--doctree-dir", str(BUILD / "doctrees"), *mermaid_options()]
    status = build_main([str(ROOT), str(SITE), "--quiet", "--fail-on-warning", *options, *arguments])
    if status == 0:
        print(f"To read the manual: python3 -m http.server --bind 127.0.0.1 --directory {SITE}")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
