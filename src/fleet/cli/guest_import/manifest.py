"""The manifest of an OVF package, a .mf file with a digest of each other file."""

import hashlib
import re
from collections.abc import Collection
from pathlib import PurePosixPath
from typing import Final
from urllib.parse import unquote

from fleet.cli.disk_import.file_names import folded
from fleet.cli.guest_import import description, packed
from fleet.cli.guest_import.ova import MEMBERS_MAX, Archive
from fleet.cli.guest_import.own_folder import Package, quoted
from fleet.cli.guest_import.source_guest import BadGuest, Digest, DiskData, DiskFile, PackedFile, Span, Unavailable
from fleet.cli.parsing.file_text import decode

# SHA256(web.ovf)= 1f…, with the spaces of any tool; OpenSSL 3 writes SHA2-256.
_TAGGED: Final = re.compile(r"[\w-]{3,12} ?\((?P<name>.{1,1024})\) {0,9}= {0,9}(?P<value>[0-9a-fA-F]{32,128})")
_AS_SHA256SUM: Final = re.compile(r"(?P<value>[0-9a-fA-F]{32,128}) [ *](?P<name>.{1,1024})")
_ALGORITHM_BY_DIGITS: Final = {32: "md5", 40: "sha1", 56: "sha224", 64: "sha256", 96: "sha384", 128: "sha512"}


def read_digests(package: Package, description_name: str) -> list[Digest] | None:
    """None: it has no manifest.

    A line for a missing file is skipped: a missing disk is reported anyway, and people delete ISO files.
    """
    name = _manifest_name(package, description_name)
    if name is None:
        return None
    manifest = package.find(name)
    if isinstance(manifest, Unavailable):
        raise BadGuest(f"its manifest cannot be checked: {manifest.problem}")
    digests: dict[tuple[tuple[Span, ...], str], Digest] = {}
    span_count = 0
    for number, line in description.numbered_lines(decode(description.read_bytes(manifest, quoted(name)))):
        match = _TAGGED.fullmatch(line) or _AS_SHA256SUM.fullmatch(line)
        if match is None or len(match["value"]) not in _ALGORITHM_BY_DIGITS:
            raise BadGuest(f"line {number} of {quoted(name)} is not a digest such as SHA256(FILE)= DIGITS")
        if number > MEMBERS_MAX:
            raise BadGuest(f"{quoted(name)} has more than {MEMBERS_MAX} lines, so it is not a manifest")
        spans = packed.find_spans(package, match["name"])
        if isinstance(spans, Unavailable):
            spans = packed.find_spans(package, unquote(match["name"]))
        if isinstance(spans, Unavailable):
            continue
        span_count += len(spans)
        if span_count > 2 * MEMBERS_MAX:  # a chunk may be listed alone, and as a part of its file
            raise BadGuest(f"{quoted(name)} lists the same files too often, so it is not a manifest")
        algorithm = _ALGORITHM_BY_DIGITS[len(match["value"])]
        digest = Digest(name=match["name"], algorithm=algorithm, value=match["value"].lower(), spans=spans)
        if digests.setdefault((spans, algorithm), digest).value != digest.value:
            raise BadGuest(f"{quoted(name)} has two different digests of {quoted(digest.name)}")
    return list(digests.values())


def omits(digests: Collection[Digest], data: DiskData) -> bool:
    """A chunk counts as listed if its whole file is."""
    listed = {span for digest in digests for span in digest.spans}
    if isinstance(data, DiskFile):
        return data.path not in {span.path for span in listed}
    return isinstance(data, PackedFile) and not listed.issuperset(data.spans)


def verify(digest: Digest) -> None:
    computed = hashlib.new(digest.algorithm, usedforsecurity=False)
    for block in packed.blocks(digest.spans):
        computed.update(block)
    if computed.hexdigest() != digest.value:
        problem = f"{quoted(digest.name)} does not have the {digest.algorithm.upper()} digest that its manifest lists"
        raise BadGuest(f"{problem}; copy it again, or remove its line from the .mf file if you have changed it")


def _manifest_name(package: Package, description_name: str) -> str | None:
    """A folder may hold several packages, and an archive only one."""
    manifests = [name for name in package.names() if folded(name).endswith(".mf")]
    expected = folded(f"{PurePosixPath(description_name).stem}.mf")
    for name in manifests:
        if folded(name) == expected:
            return name
    return manifests[0] if manifests and isinstance(package, Archive) else None
