"""`fleet_image`. An image never changes, so another content replaces it. Another source of the same one does not."""

from pathlib import Path
from typing import Final

from tf.iface import CreateContext, DeleteContext, ImportContext, ReadContext, UpdateContext
from tf.types import Unknown

from fleet.client import Conflict, Image, NotFound
from fleet.client.images import file_sha256, is_url
from fleet.model.base.arch import parse_arch
from fleet.model.image import Firmware, ImageFormat
from fleet.model.input_errors import invalid
from fleet.terraform.attributes import NUMBER, TEXT, Argument, Change, State, is_known, output
from fleet.terraform.problems import Problem, exists_already, reporting, warn
from fleet.terraform.resource import FleetResource, Plan, applied

DIGEST_OF: Final = {"source": "sha256", "initrd": "initrd_sha256"}
EJECT_FIRST: Final = "An apply destroys before it updates. Take the CD-ROM out of cdroms in an apply of its own."
NO_COPY: Final = "the service has no copy of the image, because its disk is full or the download is slow"


class ImageResource(FleetResource):
    NAME = "image"
    ARGUMENTS = (
        Argument("name", TEXT, Change.REPLACES, "The name by which instances use it"),
        Argument("source", TEXT, Change.REPLACES, "The local file or the URL of a disk, an ISO or a Linux kernel"),
        Argument("sha256", TEXT, Change.REPLACES, "The digest that `source` must have", Unknown, str.lower),
        Argument("sha512", TEXT, Change.REPLACES, "Like `sha256`, but fleet does not store it", "", str.lower),
        Argument("initrd", TEXT, Change.REPLACES, "The local file or the URL of a kernel's initramfs", ""),
        Argument("arch", TEXT, Change.REPLACES, "amd64 or arm64; default: detected", Unknown, parse_arch),
        Argument("firmware", TEXT, Change.REPLACES, "bios or uefi; default: detected", Unknown),
        Argument("min_disk_gb", NUMBER, Change.REPLACES, "Default: the image's size", Unknown),
    )
    OUTPUTS = (
        output("id", TEXT, "The name"),
        output("format", TEXT, "qcow2, raw, iso or kernel"),
        output("size_bytes", NUMBER, "The size of `source`"),
        output("initrd_sha256", TEXT, "The digest of `initrd`"),
    )

    def check(self, config: State) -> None:
        """A replacement removes the image first, so catch what would fail only then."""
        known = {name: value for name, value in config.items() if value is not None and is_known(value)}
        for name in ("name", "source", "sha256", "arch"):
            if known.get(name) == "":
                raise invalid(name, "must not be empty")
        try:
            parse_arch(known.get("arch", ""))
        except ValueError as error:
            raise invalid("arch", str(error)) from None
        if known.get("firmware", Firmware.BIOS) not in list(Firmware):
            raise invalid("firmware", f"must be {' or '.join(Firmware)}")
        min_disk_gb = known.get("min_disk_gb", 1)
        if not isinstance(min_disk_gb, int) or min_disk_gb < 1:
            raise invalid("min_disk_gb", "must be a whole number above 0")

    def plan_create(self, config: State) -> Plan:
        plan = super().plan_create(config)
        plan.state["id"] = config["name"]  # an unknown one would replace the instances that use it
        return plan

    def is_changed(self, argument: Argument, prior: State, config: State) -> bool:
        is_changed = super().is_changed(argument, prior, config)
        if not is_changed or argument.name not in DIGEST_OF:
            return is_changed
        if argument.name == "source" and config["sha256"] is not None:
            return False  # the digest decides
        location = argument.wanted(config)
        if not is_known(location) or not location or is_url(location):
            return True
        digest = file_sha256(Path(location).expanduser(), self.connection.interruption.end_reading)
        return bool(digest != prior[DIGEST_OF[argument.name]])

    @reporting
    def create(self, ctx: CreateContext, planned: State) -> State:
        options = {name: planned[name] for name in ("sha256", "sha512", "arch", "firmware", "min_disk_gb", "initrd")}
        options = {name: value for name, value in options.items() if is_known(value) and value}
        images = self.connection.client.images
        try:
            image = images.add(
                planned["name"], planned["source"], on_chunk=self.connection.interruption.end_reading, **options
            )
        except Conflict as refusal:
            if self._find(planned["name"]) is None:
                raise
            raise exists_already(refusal, planned["name"]) from None
        warn(ctx.diagnostics, image.warnings)
        if image.has_copy is False:
            ctx.diagnostics.add_warning(NO_COPY, f"To give it one: fleet image upload {image.name} FILE")
        return applied(planned, _state_of(image))

    @reporting
    def read(self, ctx: ReadContext, current: State) -> State | None:
        image = self._find(current["id"])
        if image is None:
            return None
        actual = _state_of(image)
        for location, digest in DIGEST_OF.items():
            if (current[digest] or "").lower() == (actual[digest] or ""):
                actual[location] = current[location]
        if (current["sha256"] or "").lower() == actual["sha256"]:
            actual["sha512"] = current.get("sha512") or ""
        return self.refreshed(current, actual)

    def update(self, ctx: UpdateContext, current: State, planned: State) -> State:
        """No argument changes in place, but Terraform also calls this when a value has become sensitive."""
        return planned

    @reporting
    def delete(self, ctx: DeleteContext, current: State) -> None:
        image = self._find(current["id"])
        if image is None:
            return
        try:
            self.connection.client.images.delete(image.name)
        except Conflict as refusal:
            if image.format != ImageFormat.ISO:
                raise
            raise Problem(refusal.message, EJECT_FIRST) from None

    @reporting
    def import_(self, ctx: ImportContext, id: str) -> State:  # noqa: A002 - the name in `tf`
        return _state_of(self.connection.client.images.get(id))

    def _find(self, name: str) -> Image | None:
        try:
            return self.connection.client.images.get(name)
        except NotFound:
            return None


def _state_of(image: Image) -> State:
    return {
        "id": image.name,
        "name": image.name,
        "source": image.url or "",
        "sha256": image.sha256,
        "sha512": "",
        "initrd": image.initrd_url or "",
        "initrd_sha256": image.initrd_sha256,
        "arch": image.arch,
        "firmware": image.firmware,
        "min_disk_gb": image.min_disk_gb,
        "format": image.format,
        "size_bytes": image.size_bytes,
    }
