"""Images: the admin adds and removes them, everybody may boot from them."""

from __future__ import annotations

import os
import platform
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Final
from urllib.parse import urlsplit

from fleet.hypervisor.image_file import BadImage, Facts, Readable, check_initrd, read_facts
from fleet.ledger.records import images
from fleet.ledger.records.idempotency import Keyed
from fleet.model.arch import arch_within, effective_arch
from fleet.model.errors import Conflict, DatabaseUnavailable, InvalidRequest, NotFound
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.services.access.authentication import Caller, require_admin
from fleet.services.context import Context
from fleet.services.instances.image_store import PIECE_BYTES, Draft, ImageStore, look_at_url, open_local
from fleet.services.scheduling.idempotency import RetryKey, once

NO_IMAGE: Final = "no such image"
NOT_UPLOADED: Final = "no file with this digest was uploaded; send it with PUT /images/files/{its SHA-256}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Where a file of a new image comes from: a path of this host, a URL, or else an upload with this digest."""

    sha256: str = ""
    path: str = ""
    url: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewImage:
    """What an admin says of a new image. `arch` empty: found out; `min_disk_gb` 0: what the image itself needs."""

    name: str
    file: Source
    initrd: Source | None = None
    arch: str = ""
    min_disk_gb: int = 0


def get(ctx: Context, name: str) -> Image:
    """Return one image.

    Raises:
        NotFound: there is none.
    """
    found = images.get(ctx.database, name)
    if found is None:
        raise NotFound(NO_IMAGE)
    return found


def add(ctx: Context, caller: Caller, wanted: NewImage, retry_key: RetryKey | None) -> Image:
    """Register an image. Admin only. May take as long as its files take to be read.

    Raises:
        InvalidRequest: a file cannot be used; nothing of it is kept.
        Conflict: the name is taken, or there is no room.
    """
    require_admin(caller)
    return once(ctx.database, retry_key, lambda keyed: _add(ctx, wanted, keyed, by=caller.by), replay=images.from_kept)


def _add(ctx: Context, wanted: NewImage, keyed: Keyed | None, *, by: str) -> Image:
    store = ImageStore(ctx.settings.blobs_path)
    sources = {"sha256": wanted.file, "initrd_sha256": wanted.initrd}
    uploads = {field: one.sha256 for field, one in sources.items() if one and not (one.path or one.url)}
    stored = list(uploads.values())
    try:
        images.require_free(ctx.database, wanted.name)
        _require_files(store, uploads)
        file, facts = _take(store, wanted.file, wanted.name, "", stored)
        arch = _judge(wanted, facts)
        initrd = None if wanted.initrd is None else _take(store, wanted.initrd, wanted.name, "initrd_", stored)[0]
        image = Image(
            id=ctx.new_uuid(),
            name=wanted.name,
            format=facts.format,
            arch=arch,
            min_disk_gb=wanted.min_disk_gb or facts.min_disk_gb,
            file=file,
            initrd=initrd,
        )
        with store.locked():
            # Another's addition of the same file may have failed and deleted it.
            kept = zip(sources, image.files, strict=False)
            _require_files(store, {field: one.sha256 for field, one in kept if not one.url})
            return images.add(ctx.database, image, keyed, by=by)
    except (InvalidRequest, Conflict) as refusal:
        # The files that are there wait for those that have to be uploaded first.
        if "not_uploaded" not in refusal.extra:
            with suppress(DatabaseUnavailable):
                delete_unneeded(ctx, stored)
        raise


def _require_files(store: ImageStore, wanted: Mapping[str, str]) -> None:
    """Refuse digests, by field, whose files the API does not have; `not_uploaded` lists them for clients."""
    missing = {field: sha256 for field, sha256 in wanted.items() if not store.path(sha256).exists()}
    if missing:
        errors = [{"field": field, "message": NOT_UPLOADED} for field in missing]
        detail = "; ".join(f"{field}: {NOT_UPLOADED}" for field in missing)
        raise InvalidRequest(detail, errors=errors, not_uploaded=list(missing.values()))


def _take(store: ImageStore, source: Source, name: str, prefix: str, stored: list[str]) -> tuple[ImageFile, Facts]:
    """Look at a file of a new image, and copy it where it lies on this host; `stored` gets what is copied."""
    called = source.path or PurePosixPath(urlsplit(source.url).path).name or source.url or name

    def facts_of(file: Readable, size: int, *, head_only: bool = False) -> Facts:
        if prefix:
            check_initrd(file, called, size)
            return Facts(ImageFormat.KERNEL)
        return read_facts(file, called, size, head_only=head_only)

    field = f"{prefix}{'url' if source.url else 'path' if source.path else 'sha256'}"
    try:
        if source.url:
            facts, sha256, size = look_at_url(source.url, source.sha256, facts_of)
            return ImageFile(sha256, size, source.url), facts
        if not source.path:
            try:
                with store.path(source.sha256).open("rb") as upload:
                    size = os.fstat(upload.fileno()).st_size
                    return ImageFile(source.sha256, size), facts_of(upload, size)
            except FileNotFoundError:
                raise BadImage(NOT_UPLOADED) from None
        with open_local(source.path) as file:
            size = os.fstat(file.fileno()).st_size
            facts = facts_of(file, size)
            file.seek(0)
            with closing(Draft(store, size)) as draft:
                while piece := file.read(PIECE_BYTES):
                    draft.write(piece)
                sha256 = draft.keep(source.sha256)
                stored.append(sha256)
                return ImageFile(sha256, draft.size), facts
    except BadImage as problem:
        raise _invalid(field, str(problem)) from None


def _judge(wanted: NewImage, facts: Facts) -> str:
    """Refuse what does not go together, and return the image's architecture."""
    is_kernel = facts.format is ImageFormat.KERNEL
    if is_kernel and wanted.initrd is None:
        raise _invalid("initrd_sha256", f"{wanted.name} is a Linux kernel, which needs an initramfs")
    if not is_kernel and wanted.initrd is not None:
        raise _invalid("initrd_sha256", f"{wanted.name} is a disk image; only a Linux kernel has an initramfs")
    names = f"{wanted.file.path} {wanted.file.url} {wanted.name}"
    arch = wanted.arch or facts.arch or arch_within(names) or effective_arch(platform.machine())
    if facts.arch not in {"", arch}:
        raise _invalid("arch", f"{wanted.name} is a kernel for {facts.arch}, not for {arch}")
    if 0 < wanted.min_disk_gb < facts.min_disk_gb:
        raise _invalid(
            "min_disk_gb", f"{wanted.name} needs a disk of {facts.min_disk_gb} GiB, not {wanted.min_disk_gb}"
        )
    return arch


def _invalid(field: str, message: str) -> InvalidRequest:
    return InvalidRequest(f"{field}: {message}", errors=[{"field": field, "message": message}])


def remove(ctx: Context, caller: Caller, name: str) -> Image:
    """Remove an image, and return it as it was. Admin only. Instances that boot from it keep what they need.

    Raises:
        NotFound: there is none.
    """
    require_admin(caller)
    found = images.remove(ctx.database, name, by=caller.by)
    if found is None:
        raise NotFound(NO_IMAGE)
    delete_unneeded(ctx, [file.sha256 for file in found.files])
    return found


def delete_unneeded(ctx: Context, at_once: Collection[str] = ()) -> None:
    """Forget removed images from which nothing boots, and delete files that no image names.

    Uploads that wait for their registration are spared for a day, unless they are named in `at_once`.
    """
    store = ImageStore(ctx.settings.blobs_path)
    images.delete_unused(ctx.database)
    if store.folder.is_dir():
        with store.locked():
            store.delete_unneeded(images.stored_digests(ctx.database), at_once)
