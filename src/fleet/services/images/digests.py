"""Compares an image's file with the digests that its request names."""

import hashlib
import time
from collections.abc import Callable
from typing import Final

from fleet.services.images.image_store import PIECE_BYTES
from fleet.storage.formats.image_file import BadImage

DRY_RUN_SECONDS: Final = 10  # for each file; a person waits for the preview


class Digests:
    """Of the bytes so far. A wanted digest may be empty."""

    def __init__(self, name: str, *, sha256: str, sha512: str = "") -> None:
        self._name = name
        self._sha256 = hashlib.sha256()
        self._sha512 = hashlib.sha512()
        self._wanted_sha256 = sha256
        self._wanted_sha512 = sha512

    @property
    def sha256(self) -> str:
        return self._sha256.hexdigest()

    def update(self, piece: bytes) -> None:
        self._sha256.update(piece)
        if self._wanted_sha512:
            self._sha512.update(piece)

    def require_match(self) -> None:
        if self._wanted_sha256 not in {"", self.sha256}:
            raise BadImage(f"{self._name} has the SHA-256 {self.sha256}, not {self._wanted_sha256}")
        if self._wanted_sha512 not in {"", self._sha512.hexdigest()}:
            raise BadImage(f"{self._name} has the SHA-512 {self._sha512.hexdigest()}, not {self._wanted_sha512}")

    def foresee(self, read: Callable[[int], bytes]) -> list[str]:
        """Read the file for a dry run. Raise on a mismatch; return a warning if the time has run out."""
        give_up_at = time.monotonic() + DRY_RUN_SECONDS
        while piece := read(PIECE_BYTES):
            self.update(piece)
            if time.monotonic() > give_up_at:
                unknown = f"the digest is not compared yet, because {self._name} takes over {DRY_RUN_SECONDS} s to read"
                return [f"{unknown}; the image is refused if the digest differs"]
        self.require_match()
        return []
