"""Warnings about an image that has been added."""

from fleet.model.image import Image, ImageFormat
from fleet.services.base.context import Context
from fleet.services.images.image_store import ImageStore
from fleet.storage.formats.image_file import BadImage, boot_warnings, read_facts, read_iso_facts


def warnings_about(ctx: Context, image: Image) -> list[str]:
    """They are read from this control host's copy, so that a repeated request gets them too."""
    if image.format not in {ImageFormat.QCOW2, ImageFormat.ISO}:  # a raw disk without a boot sector is refused
        return []
    read = read_iso_facts if image.format is ImageFormat.ISO else read_facts
    try:
        with ImageStore(ctx.settings.blobs_path).path(image.file.sha256).open("rb") as file:
            facts = read(file, image.name, image.file.size_bytes)
    except (OSError, BadImage):  # the image is registered already, so the request must not fail for want of a copy
        return []
    return boot_warnings(facts, image.name)
