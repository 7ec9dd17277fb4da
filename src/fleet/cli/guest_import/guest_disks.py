"""The disks of a plan, from their inspection to their compressed copies. The guest's own files are only read."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from threading import Thread

from fleet.cli.disk_import import conversion, formats, guest_folder
from fleet.cli.disk_import.formats import NetworkDisk, SourceDisk
from fleet.cli.disk_import.run import modified_at_ns
from fleet.cli.disk_import.window import Window
from fleet.cli.guest_import import manifest, packed
from fleet.cli.guest_import.plan import ImportPlan
from fleet.cli.guest_import.source_guest import Digest, DiskData, DiskFile, PackedFile, RbdImage
from fleet.cli.outcome import Misused
from fleet.cli.printing.steps import Steps
from fleet.client.errors import reason
from fleet.model.base.units import MIB
from fleet.model.disks import ROOT
from fleet.storage.formats.image_file import BadImage, Facts


@dataclass(slots=True)
class Inspection:
    """What shows at once. A compressed or split file is in none of these before it is unpacked."""

    sources: dict[str, SourceDisk | NetworkDisk] = field(default_factory=dict)
    sizes_bytes: dict[str, int] = field(default_factory=dict)
    signs_of_running: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class ConvertedDisk:
    path: Path
    facts: Facts


def inspect(plan: ImportPlan) -> Inspection:
    found = Inspection()
    for name, disk in plan.disks.items():
        try:
            source = source_in_place(disk.data, disk.reference, is_root=name == ROOT)
            if source is None:
                continue
            found.sizes_bytes[name] = conversion.disk_bytes(source)
            if source.format == "raw":
                _require_described_size(source.name, found.sizes_bytes[name], disk.size_bytes)
        except BadImage as error:
            found.problems.append(f"disk {disk.key}: {error}")
            continue
        found.sources[name] = source
        if isinstance(source, SourceDisk):
            found.signs_of_running += guest_folder.signs_of_use(source.path)
            if source.is_unclean:
                found.signs_of_running.append(f"the header of {source.name} says that it is open")
    return found


def _require_described_size(name: str, size_bytes: int, described_bytes: int | None) -> None:
    """A raw disk records no size of its own. A description may round the size up to a whole MiB."""
    if described_bytes is not None and size_bytes <= described_bytes - MIB:
        raise BadImage(
            f"{name} has {size_bytes} bytes, but is described with {described_bytes}, so it is truncated or another "
            "disk; copy it again, or correct the description, as `qm disk rescan` does"
        )


def source_in_place(data: DiskData, reference: str, *, is_root: bool) -> SourceDisk | NetworkDisk | None:
    """None: it has no data, or qemu-img cannot read it before it is unpacked."""
    match data:
        case DiskFile(path, "raw"):
            return formats.inspect_raw(path, is_root=is_root)
        case DiskFile(path, is_linked_clone=True):
            return SourceDisk(path, "qcow2")
        case DiskFile(path, described_format):
            source = formats.inspect(path, is_root=is_root)
            if described_format not in {None, source.format}:
                raise BadImage(f"{path} is described as {described_format}, but is {source.format}")
            return source
        case RbdImage(address):
            return NetworkDisk(reference, address)
        case PackedFile(name, (span,), is_gzip=False):
            return formats.inspect_member(span.path, Window(name=name, offset=span.offset, size_bytes=span.size_bytes))
    return None


def convert(
    plan: ImportPlan, inspection: Inspection, digests: Sequence[Digest], folder: Path, bars: Steps
) -> dict[str, ConvertedDisk]:
    """Return the disks that have data, once each digest has matched."""
    converted = {}
    verified = _verify_meanwhile(digests)
    for name, disk in plan.disks.items():
        target = folder / f"{name}.qcow2"
        if name in inspection.sources:
            facts = _convert_one(inspection.sources[name], target, bars.reach(f"{name}: % converted", 100), verified)
        elif isinstance(disk.data, PackedFile):
            with _unpacked(disk.data, folder, bars, is_root=name == ROOT) as source:
                facts = _convert_one(source, target, bars.reach(f"{name}: % converted", 100), verified)
        else:
            continue
        converted[name] = ConvertedDisk(target, facts)
    verified.result()
    return converted


def modification_times(sources: Mapping[str, SourceDisk | NetworkDisk]) -> dict[str, list[int]]:
    return {source.name: modified_at_ns(source) for source in sources.values() if isinstance(source, SourceDisk)}


def _convert_one(
    source: SourceDisk | NetworkDisk, target: Path, on_percent: Callable[[int], None], verified: Future[None]
) -> Facts:
    def watch(percent: int) -> None:
        if verified.done():
            verified.result()
        on_percent(percent)

    try:
        return conversion.convert(source, target, watch)
    except BadImage:
        verified.result()  # a wrong digest names the cause better than qemu-img does
        raise


def _verify_meanwhile(digests: Sequence[Digest]) -> Future[None]:
    """Its thread is a daemon, because Ctrl-C would otherwise wait until a whole file is read."""
    verified: Future[None] = Future()

    def verify() -> None:
        try:
            for digest in digests:
                manifest.verify(digest)
        except Exception as error:  # noqa: BLE001 - the future raises it
            verified.set_exception(error)
        else:
            verified.set_result(None)

    Thread(target=verify, name="digests", daemon=True).start()
    return verified


@contextmanager
def _unpacked(file: PackedFile, folder: Path, bars: Steps, *, is_root: bool) -> Iterator[SourceDisk]:
    """It lies alone in a folder, so that a VMDK descriptor can name no other file."""
    target = folder / "unpacked" / "disk"
    target.parent.mkdir(exist_ok=True)
    advance = bars.count(f"{file.name}: unpacked", 1)
    try:
        try:
            packed.unpack(file, target, partial(conversion.require_space, folder))
        except OSError as error:
            raise Misused(f"{file.name} cannot be unpacked: {reason(error)}", conversion.OTHER_FOLDER) from None
        advance()
        yield formats.inspect(target, is_root=is_root)
    except BadImage as error:
        raise BadImage(str(error).replace(str(target), file.name)) from None
    finally:
        with suppress(FileNotFoundError):
            target.unlink()
