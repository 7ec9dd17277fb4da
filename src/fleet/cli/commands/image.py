"""`fleet image`: what instances boot from."""

from __future__ import annotations

import hashlib
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from fleet.cli.caller import PIECE_BYTES, FileBody
from fleet.cli.commands.asking import shell_of
from fleet.cli.outcome import Misused, Refused, reason
from fleet.cli.output import console, note
from fleet.cli.session import CliContext, segment
from fleet.cli.sizes import disk_gb
from fleet.cli.steps import Steps, steps
from fleet.cli.typed_values import Commands
from fleet.hypervisor.image_file import BadImage, Facts, check_initrd, read_facts
from fleet.model.arch import arch_within, parse_arch
from fleet.model.image import ImageFormat

app = typer.Typer(cls=Commands, help="Images are what instances boot from; the admin adds them.", no_args_is_help=True)

COLUMNS: Final = ("name", "format", "arch", "min_disk_gb", "size_mb", "created_at")
ANSWER_SECONDS_MAX: Final = 1000
"""The service may have to read all of a URL; it gives up before that."""
UPLOADS_MAX: Final = 3
"""Another's failed addition of the same file may delete an upload before it is registered."""
SHA256_DIGITS: Final = 64
LONG_BYTES: Final = 512 * 1024**2
_DIGEST: Final = re.compile(r"(?<![0-9a-f])(?:[0-9a-f]{64}|[0-9a-f]{128})(?![0-9a-f])")


def _digest(text: str) -> str:
    """Find the digest in what was typed, or copied from a list of checksums."""
    found: set[str] = set(_DIGEST.findall(text.lower()))
    if len(found) != 1:
        raise typer.BadParameter(f"{text!r} is no SHA-256 or SHA-512, which has 64 or 128 hexadecimal digits")
    return found.pop()


def _arch(text: str) -> str:
    try:
        return parse_arch(text)
    except ValueError as fault:
        raise typer.BadParameter(str(fault)) from None


Name = Annotated[str, typer.Argument(help="The image's name")]
Digest = typer.Option(
    "--digest",
    "--sha256",
    parser=_digest,
    metavar="HEX",
    help="The SHA-256 that the disk or kernel must have; of a file also the SHA-512",
)


@app.command()
def add(
    ctx: typer.Context,
    name: Name,
    file: Annotated[str, typer.Argument(metavar="FILE|URL", help="A disk (qcow2 or raw), or a Linux kernel")],
    *,
    initrd: Annotated[str | None, typer.Option(metavar="FILE|URL", help="The initramfs, which a kernel needs")] = None,
    arch: Annotated[
        str | None, typer.Option(parser=_arch, help="amd64 or arm64; left out: what the file or its name says")
    ] = None,
    digest: Annotated[str | None, Digest] = None,
    min_disk: Annotated[
        int | None, typer.Option(parser=disk_gb, metavar="SIZE", help="The smallest disk for it; left out: its own")
    ] = None,
) -> None:
    """Add an image. A file is uploaded from here; a URL is fetched by every node that needs it."""
    shell = shell_of(ctx)
    _require_free(shell, name)
    shell.caller().wait_for_answers(ANSWER_SECONDS_MAX)
    body: dict[str, Any] = {"name": name, "arch": arch or "", "min_disk_gb": min_disk or 0}
    files: dict[str, Path] = {}
    with steps(console(error=True)) as bars:
        for prefix, source in (("", file), ("initrd_", initrd or "")):
            wanted = "" if prefix else digest or ""
            if "://" in source:
                body |= {f"{prefix}url": source, f"{prefix}sha256": _of_url(source, wanted)}
            elif source or not prefix:
                path = Path(source).expanduser()
                facts = _facts(path, is_initrd=bool(prefix))
                if not prefix:
                    _require_fit(path, facts, body, has_initrd=initrd is not None)
                    body["arch"] = arch or facts.arch or arch_within(path.name)
                body[f"{prefix}sha256"] = sha256 = _checked(path, wanted, bars)
                files[sha256] = path
        shell.output.record(_register(shell, body, files, bars))


def _require_free(shell: CliContext, name: str) -> None:
    """Refuse a name that is taken, before a large file is read."""
    try:
        shell.get(f"/images/{segment(name)}")
    except Refused as refused:
        if refused.document.get("code") != "not_found":
            raise
    else:
        detail = f"an image named {name} is there already; remove it first, or choose another name"
        raise Refused({"code": "conflict", "detail": detail})


def _register(shell: CliContext, body: dict[str, Any], files: dict[str, Path], bars: Steps) -> Any:
    """Register an image; only files that the service does not have yet are uploaded."""
    for tries_left in reversed(range(UPLOADS_MAX + 1)):
        try:
            return shell.create("/images", body)
        except Refused as refused:
            missing = refused.document.get("not_uploaded")
            if not missing or not tries_left:
                raise
        for sha256 in missing:
            path = files[sha256]
            size = path.stat().st_size
            shell.call(
                "PUT", f"/images/files/{sha256}", FileBody(path, size, _bar(bars, f"{path.name}: MiB sent", size))
            )
    raise AssertionError("the last try returns or raises")


def _bar(bars: Steps, what: str, size: int) -> Callable[[], None]:
    """Show how far a file is; a log gets that only of files that take long."""
    if size < LONG_BYTES and not sys.stderr.isatty():
        return lambda: None
    return bars.count(what, -(-size // PIECE_BYTES))


def _of_url(url: str, digest: str) -> str:
    """Return the SHA-256 that a URL's file must have; empty: the service finds it."""
    if not url.startswith(("http://", "https://")):
        raise Misused(f"{url} is not a http:// or https:// address", "a file of this machine is given by its path")
    if len(digest) > SHA256_DIGITS:
        raise Misused("--digest: for a URL the SHA-256 is needed", "left out, the service finds it")
    note(f"the service reads all of {url}, which may take minutes")
    return digest


def _facts(path: Path, *, is_initrd: bool) -> Facts:
    """Return what a file is, before much of it is read."""
    try:
        if path.exists() and not path.is_file():
            raise Misused(f"{path} is no ordinary file")
        with path.open("rb") as file:
            size = path.stat().st_size
            if not is_initrd:
                return read_facts(file, str(path), size)
            check_initrd(file, str(path), size)
            return Facts(ImageFormat.KERNEL)
    except BadImage as fault:
        raise Misused(str(fault)) from None
    except (OSError, ValueError) as error:
        raise Misused(f"{path} cannot be read: {reason(error)}") from None


def _require_fit(path: Path, facts: Facts, body: dict[str, Any], *, has_initrd: bool) -> None:
    """Refuse at once what the service would refuse after the upload."""
    is_kernel = facts.format is ImageFormat.KERNEL
    if is_kernel and not has_initrd:
        raise Misused(f"{path} is a Linux kernel, which needs an initramfs", "give it with --initrd FILE")
    if has_initrd and not is_kernel:
        raise Misused(f"--initrd: {path} is a disk image; only a Linux kernel has an initramfs")
    if facts.arch and body["arch"] not in {"", facts.arch}:
        raise Misused(f"--arch: {path} is a kernel for {facts.arch}, not for {body['arch']}")
    if 0 < body["min_disk_gb"] < facts.min_disk_gb:
        raise Misused(f"--min-disk: {path} needs a disk of {facts.min_disk_gb} GiB, not {body['min_disk_gb']}")


def _checked(path: Path, wanted: str, bars: Steps) -> str:
    """Return a file's SHA-256, after comparing its digest with the one that is wanted."""
    kinds = ("sha256", "sha512") if len(wanted) > SHA256_DIGITS else ("sha256",)
    digests = [hashlib.new(kind) for kind in kinds]
    read = _bar(bars, f"{path.name}: MiB read", path.stat().st_size)
    with path.open("rb") as file:
        while piece := file.read(PIECE_BYTES):
            for one in digests:
                one.update(piece)
            read()
    found = digests[-1].hexdigest()
    if wanted not in {"", found}:
        name = kinds[-1].upper().replace("SHA", "SHA-")
        raise Misused(f"{path} has the {name} {found}, not {wanted}", "was it cut or changed? Download it again")
    return digests[0].hexdigest()


@app.command("list")
def list_images(ctx: typer.Context) -> None:
    """List the images."""
    shell = shell_of(ctx)
    found = shell.pages("/images")
    if shell.output.form != "json":
        found = [{**image, "size_mb": -(-image["size_bytes"] // PIECE_BYTES)} for image in found]
    shell.output.listing(found, COLUMNS, title="images")


@app.command()
def show(ctx: typer.Context, name: Name) -> None:
    """Show one image with its digests, and where nodes fetch it."""
    shell = shell_of(ctx)
    shell.output.record(shell.get(f"/images/{segment(name)}"))


@app.command()
def remove(ctx: typer.Context, name: Name) -> None:
    """Remove an image. Instances that boot from it go on, and its files stay for them."""
    shell = shell_of(ctx)
    shell.call("DELETE", f"/images/{segment(name)}")
    shell.output.say(f"image {name} is removed")
