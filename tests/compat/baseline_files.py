"""The files in `baselines`. They are stored with xz, and `SHA256SUMS` lists the digest of each file's content.

Paths are given without `.xz`.
"""

import hashlib
import lzma
from pathlib import Path

BASELINES = Path(__file__).parent / "baselines"
DIGESTS = BASELINES / "SHA256SUMS"


def matching(pattern: str) -> list[Path]:
    return sorted(path.with_suffix("") for path in BASELINES.glob(f"{pattern}.xz"))


def read(path: Path) -> str:
    with lzma.open(f"{path}.xz") as file:
        return file.read().decode()


def add(path: Path, text: str) -> None:
    """Raises FileExistsError instead of replacing the baseline of a release."""
    with lzma.open(f"{path}.xz", "xb") as file:
        file.write(text.encode())
    with DIGESTS.open("a") as digests:
        print(digest_line(path), file=digests)


def digest_line(path: Path) -> str:
    return f"{hashlib.sha256(read(path).encode()).hexdigest()}  {path.name}"
