"""Adding and removing images. Only the admin may do that; every namespace may boot from them."""

import io
import os
import platform
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import BinaryIO, Final, NamedTuple
from urllib.parse import urlsplit

from fleet.arch_names import arch_within, unsupported_arch_within
from fleet.ledger.records import images
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import Actor
from fleet.model.access.permissions import Permission
from fleet.model.base.arch import ARM64, effective_arch
from fleet.model.errors import Conflict, DatabaseUnavailable, InvalidRequest, NoSuch
from fleet.model.expected_values import Values
from fleet.model.image import Firmware, Image, ImageFile, ImageFormat
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.base.similar_names import similar_images
from fleet.services.images import boot_check
from fleet.services.images.digests import Digests
from fleet.services.images.image_store import PIECE_BYTES, ImageStore, PartialFile, open_local
from fleet.services.images.url_import import HAND_OVER_SECONDS, foresee_digests, import_url, inspect_url
from fleet.storage.formats.boot_sector import Readable
from fleet.storage.formats.boot_ways import BootWays
from fleet.storage.formats.image_file import BadImage, Facts, check_new_initrd, read_image_facts

NOT_UPLOADED: Final = "no file with this digest was uploaded; send it with PUT /images/files/{its SHA-256}"


class Head(NamedTuple):
    """The first bytes and the length of a file that is not uploaded yet."""

    content: bytes
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """A path on the API host, a URL, or else the digest of an upload. Only a dry run takes a `head`."""

    sha256: str = ""
    path: str = ""
    url: str = ""
    sha512: str = ""  # only with `url`
    head: Head | None = None

    @property
    def is_uploaded(self) -> bool:
        return not (self.path or self.url or self.head)

    @property
    def field(self) -> str:
        """The field of the request that names the file."""
        if self.url:
            return "url"
        return "path" if self.path else "sha256"


@dataclass(frozen=True, slots=True, kw_only=True)
class NewImage:
    name: str
    file: Source
    initrd: Source | None = None
    file_name: str = ""  # of an upload
    arch: str = ""  # empty: detect it
    firmware: Firmware | None = None  # None: detect it
    min_disk_gb: int = 0  # 0: the image's own size

    @property
    def sources(self) -> dict[str, Source]:
        """By the field of the request that has the file's digest."""
        return {"sha256": self.file} | ({"initrd_sha256": self.initrd} if self.initrd else {})

    @property
    def uploads(self) -> dict[str, str]:
        return {field: source.sha256 for field, source in self.sources.items() if source.is_uploaded}


def get(ctx: Context, name: str) -> Image:
    found = images.get(ctx.database, name)
    if found is None:
        raise NoSuch("image", nearest=similar_images(ctx.database, name))
    return found


def add(ctx: Context, caller: Caller, wanted: NewImage, retry_key: RetryKey | None) -> Image:
    """Register an image, which reads all of its files. A refusal deletes the files that no image has ever had."""
    caller.require(Permission.MANAGE_CLUSTER)
    return once(ctx.database, retry_key, lambda keyed: _add(ctx, wanted, keyed, by=caller.by), replay=images.from_kept)


def foresee(ctx: Context, wanted: NewImage) -> list[str]:
    """Raise what `add` would raise, or return its warnings."""
    store = ImageStore(ctx.settings.blobs_path)
    _check_before_reading(ctx, store, wanted)
    facts = _inspect_file(store, wanted.file, wanted.file_name or wanted.name)
    warnings = []
    if facts is not None:
        arch = _checked_arch(wanted, facts)
        firmware = _checked_firmware(wanted, arch, facts)
        if wanted.file.head is None:  # a boot loader can lie behind the head
            warnings += boot_check.doubts(facts, wanted.name, arch, firmware)
    warnings += _foresee_digests(wanted.file, wanted.file_name or wanted.name)
    if wanted.initrd is not None:
        _inspect_file(store, wanted.initrd, wanted.name, is_initrd=True)
        warnings += _foresee_digests(wanted.initrd, wanted.name, is_initrd=True)
    return warnings


def _add(ctx: Context, wanted: NewImage, keyed: Keyed | None, *, by: Actor) -> Image:
    store = ImageStore(ctx.settings.blobs_path)
    stored = list(wanted.uploads.values())
    hand_over_at = time.monotonic() + HAND_OVER_SECONDS
    try:
        _check_before_reading(ctx, store, wanted)
        file, facts = _import_file(store, wanted.file, wanted.file_name or wanted.name, stored, hand_over_at)
        arch = _checked_arch(wanted, facts)
        initrd = None
        if wanted.initrd is not None:
            initrd, _ = _import_file(store, wanted.initrd, wanted.name, stored, hand_over_at, is_initrd=True)
        image = Image(
            id=ctx.new_uuid(),
            name=wanted.name,
            format=facts.format,
            arch=arch,
            firmware=_checked_firmware(wanted, arch, facts),
            min_disk_gb=wanted.min_disk_gb or facts.min_disk_gb,
            file=file,
            initrd=initrd,
        )
        with store.locked():
            # A concurrent addition of the same file may have failed and deleted it.
            kept = zip(wanted.sources, image.files, strict=False)
            _require_files(store, {field: kept_file.sha256 for field, kept_file in kept if not kept_file.url})
            # A ledger that is restored from before this addition must not apply an earlier removal to the files.
            removals_us = images.removal_times_us(ctx.database)
            for image_file in image.files:
                store.date_after(image_file.sha256, removals_us.get(image_file.sha256, 0))
            with store.registering(image_file.sha256 for image_file in image.files):
                return images.add(ctx.database, image, keyed, by=by)
    except (InvalidRequest, Conflict) as refusal:
        # Keep the stored files if the client only has to upload the others.
        if "not_uploaded" not in refusal.extra:
            with suppress(DatabaseUnavailable):
                delete_unneeded(ctx, [sha256 for sha256 in stored if store.newcomer_marker(sha256).exists()])
        raise


def _check_before_reading(ctx: Context, store: ImageStore, wanted: NewImage) -> None:
    """The uploads come last, so that no client uploads a file for a request that is refused anyway."""
    images.require_free(ctx.database, wanted.name)
    _require_available_firmware(wanted, wanted.arch)
    _require_files(store, wanted.uploads)


def _require_files(store: ImageStore, wanted: Mapping[str, str]) -> None:
    """`wanted` maps fields to digests. The error lists the missing digests in `not_uploaded`."""
    missing = {field: sha256 for field, sha256 in wanted.items() if not store.path(sha256).exists()}
    if missing:
        errors = [{"field": field, "message": NOT_UPLOADED} for field in missing]
        detail = "; ".join(f"{field}: {NOT_UPLOADED}" for field in missing)
        raise InvalidRequest(detail, errors=errors, not_uploaded=list(missing.values()))


def _import_file(
    store: ImageStore, source: Source, name: str, stored: list[str], hand_over_at: float, *, is_initrd: bool = False
) -> tuple[ImageFile, Facts]:
    """Inspect a file. One at a path or URL is copied into the store, and its digest is appended to `stored`."""
    with _identifying(source, name, is_initrd=is_initrd) as facts_of:
        if source.url:
            imported, facts = import_url(store, source.url, source.sha256, facts_of, hand_over_at, sha512=source.sha512)
            stored.append(imported.sha256)
            return imported, facts
        with _open(store, source) as file:
            size = os.fstat(file.fileno()).st_size
            facts = facts_of(file, size)
            if not source.path:
                return ImageFile(source.sha256, size), facts
            file.seek(0)
            with closing(PartialFile(store, size)) as partial_file:
                while piece := file.read(PIECE_BYTES):
                    partial_file.write(piece)
                sha256 = partial_file.keep(source.sha256)
                stored.append(sha256)
                return ImageFile(sha256, partial_file.size), facts


def _inspect_file(store: ImageStore, source: Source, name: str, *, is_initrd: bool = False) -> Facts | None:
    with _identifying(source, name, is_initrd=is_initrd) as facts_of:
        if source.url:
            return inspect_url(source.url, facts_of, knows_digest=bool(source.sha256 or source.sha512))
        if source.head is not None:
            facts = facts_of(io.BytesIO(source.head.content), source.head.size_bytes, head_only=True)
            store.require_space(source.head.size_bytes)
            return facts
        with _open(store, source) as file:
            return facts_of(file, os.fstat(file.fileno()).st_size)


def _foresee_digests(source: Source, name: str, *, is_initrd: bool = False) -> list[str]:
    """An upload's digest was compared when the file arrived."""
    with _identifying(source, name, is_initrd=is_initrd):
        if source.url and (source.sha256 or source.sha512):
            return foresee_digests(source.url, sha256=source.sha256, sha512=source.sha512)
        if source.path and source.sha256:
            with open_local(source.path) as file:
                return Digests(source.path, sha256=source.sha256).foresee(file.read)
    return []


def _open(store: ImageStore, source: Source) -> BinaryIO:
    if source.path:
        return open_local(source.path)
    try:
        return store.path(source.sha256).open("rb")
    except FileNotFoundError:
        raise BadImage(NOT_UPLOADED) from None


@contextmanager
def _identifying(source: Source, name: str, *, is_initrd: bool) -> Iterator[Callable[..., Facts]]:
    """Yield the function that reads the facts of this file. A bad file is reported as an error in its field."""
    label = source.path or PurePosixPath(urlsplit(source.url).path).name or source.url or name

    def facts_of(file: Readable, size: int, *, head_only: bool = False) -> Facts:
        if is_initrd:
            check_new_initrd(file, label, size, head_only=head_only)
            return Facts(ImageFormat.KERNEL)
        return read_image_facts(file, label, size, head_only=head_only)

    try:
        yield facts_of
    except BadImage as problem:
        raise _invalid(f"initrd_{source.field}" if is_initrd else source.field, str(problem)) from None


def _checked_arch(wanted: NewImage, facts: Facts) -> str:
    """Check the request against the file, and return the image's architecture."""
    is_kernel = facts.format is ImageFormat.KERNEL
    if is_kernel and wanted.initrd is None:
        raise _invalid("initrd_sha256", f"{wanted.name} is a Linux kernel, which needs an initramfs")
    if not is_kernel and wanted.initrd is not None:
        kind = "an ISO" if facts.format is ImageFormat.ISO else "a disk image"
        raise _invalid("initrd_sha256", f"{wanted.name} is {kind}; only a Linux kernel has an initramfs")
    problem = facts.boot.arch_problem(wanted.name) if facts.boot else None
    if problem is not None and not wanted.arch:
        raise _invalid("arch", f"{problem}; if it boots on one of these all the same, give arch")
    names = f"{wanted.file_name} {wanted.file.path} {wanted.file.url} {wanted.name}"
    arch = wanted.arch or facts.arch or arch_within(names)
    if not arch and (other := unsupported_arch_within(names)):
        raise _invalid(
            "arch", f"its name says {other}, but fleet runs amd64 and arm64; if the name misleads, give arch"
        )
    arch = arch or effective_arch(platform.machine())
    if is_kernel and facts.arch not in {"", arch}:  # an ISO image may have further loaders
        raise _invalid("arch", f"{wanted.name} is a kernel for {facts.arch}, not for {arch}")
    if 0 < wanted.min_disk_gb < facts.min_disk_gb:
        raise _invalid(
            "min_disk_gb", f"{wanted.name} needs a disk of {facts.min_disk_gb} GiB, not {wanted.min_disk_gb}"
        )
    return arch


def _require_available_firmware(wanted: NewImage, arch: str) -> None:
    if arch == ARM64 and wanted.firmware is Firmware.BIOS:
        raise _invalid("firmware", f"{wanted.name} is an image for arm64, which has no BIOS; choose uefi")


def _checked_firmware(wanted: NewImage, arch: str, facts: Facts) -> Firmware:
    _require_available_firmware(wanted, arch)
    return wanted.firmware or (facts.boot or BootWays()).firmware_on(arch)


def _invalid(field: str, message: str) -> InvalidRequest:
    return InvalidRequest(f"{field}: {message}", errors=[{"field": field, "message": message}])


def remove(ctx: Context, caller: Caller, name: str, *, expected: Values | None = None) -> Image:
    """Instances that boot from the image keep the files that they need. An ISO in a drive cannot be removed."""
    caller.require(Permission.MANAGE_CLUSTER)
    found = images.remove(ctx.database, name, expected=expected, by=caller.by)
    if found is None:
        raise NoSuch("image", nearest=similar_images(ctx.database, name))
    if not ctx.database.is_dry_run:
        delete_unneeded(ctx, [file.sha256 for file in found.files])
    return found


def delete_unneeded(ctx: Context, at_once: Collection[str] = ()) -> None:
    """Delete temporary files, and the unused files of removed images or in `at_once`. Forget those images.

    Any other file stays, because the ledger may have been restored or lost; see `unknown_files`.
    """
    store = ImageStore(ctx.settings.blobs_path)
    removals_us = images.removal_times_us(ctx.database)
    images.delete_unused(ctx.database)
    if not store.folder.is_dir():
        return
    with store.locked():
        store.delete_temporary()
        needed = images.stored_digests(ctx.database)
        for path in store.files():
            marker = store.newcomer_marker(path.name)
            if path.name in needed:
                marker.unlink(missing_ok=True)
            elif path.name in at_once or (_is_removed(path, removals_us) and not marker.exists()):
                path.unlink(missing_ok=True)
                marker.unlink(missing_ok=True)


def unknown_files(ctx: Context) -> list[Path]:
    """Return this host's files that no image needs, and whose removal is not recorded."""
    paths = ImageStore(ctx.settings.blobs_path).files()
    needed = images.stored_digests(ctx.database)
    removals_us = images.removal_times_us(ctx.database)
    return [path for path in paths if path.name not in needed and not _is_removed(path, removals_us)]


def _is_removed(path: Path, removals_us: Mapping[str, int]) -> bool:
    """A file that was stored again after the removal belongs to a later image."""
    try:
        return path.stat().st_mtime_ns // 1000 < removals_us.get(path.name, 0)
    except FileNotFoundError:
        return True
