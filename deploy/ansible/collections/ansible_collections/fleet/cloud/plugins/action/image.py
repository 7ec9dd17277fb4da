"""`fleet.cloud.image`."""

import secrets
from pathlib import Path
from typing import Any, Final

from ansible.errors import AnsibleFileNotFound
from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun

from fleet.client import ClientError, Conflict, Image, NotFound
from fleet.client.images import file_sha256, is_url
from fleet.model.image import ImageFormat, without_queries

PROPERTIES: Final = ("arch", "firmware", "min_disk_gb")
STEM_CHARACTERS_MAX: Final = 40  # a name has at most 63


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        name = run.options["name"]
        with run.alone("image", name):
            try:
                image = run.client.images.get(name)
            except NotFound:
                image = None
            if run.options["state"] == "absent":
                image = image and _remove(run, image)
            elif image is None:
                image = self._add(run)
            else:
                image = self._keep_or_replace(run, image)
        if image is not None:
            run.warn(*image.warnings)
        run.result["image"] = image and image.raw

    def _add(self, run: ModuleRun) -> Image | None:
        run.require("src", purpose=f"image {run.options['name']} does not exist, and adding it")
        fields = self._fields(run)
        image = None if run.is_check else run.client.images.add(run.options["name"], **fields)
        run.record({"state": "absent"}, {"state": "present", "src": without_queries(fields["source"])})
        return image

    def _keep_or_replace(self, run: ModuleRun, image: Image) -> Image:
        wanted = self._identity(run)
        current = {name: image.raw[name] for name in wanted}
        for name in current.keys() & {"url", "initrd_url"}:
            current[name] = without_queries(current[name] or "")
        differing = [name for name in wanted if wanted[name] != current[name]]
        if not differing:
            return image
        if not run.options["replace"]:
            message = f"image {image.name} differs in {', '.join(differing)}, and an image cannot change"
            raise CannotApply(message, "choose another name, or add `replace: true`")
        run.require("src", purpose=f"replacing image {image.name}")
        fields = self._fields(run)
        if not run.is_check:
            image = _replace(run, image.name, fields)
        run.record(current, wanted)
        return image

    def _identity(self, run: ModuleRun) -> dict[str, Any]:
        """Return the fields by which an image is the one that the play describes."""
        identity = run.given(*PROPERTIES)
        sources = {"": run.options["src"], "initrd_": run.options["initrd"]}
        if run.options["sha256"]:
            identity["sha256"] = run.options["sha256"].lower()
            del sources[""]
        for prefix, source in sources.items():
            if source and is_url(source):
                identity[f"{prefix}url"] = without_queries(source)  # a signed URL has another query each time
            elif source:
                identity[f"{prefix}sha256"] = file_sha256(Path(self._located(source)))
        return identity

    def _fields(self, run: ModuleRun) -> dict[str, Any]:
        fields = run.given("sha256", "sha512", *PROPERTIES)
        fields["source"] = self._located(run.options["src"])
        if run.options["initrd"]:
            fields["initrd"] = self._located(run.options["initrd"])
        return fields

    def _located(self, source: str) -> str:
        if is_url(source):
            return source
        try:
            return str(self._find_needle("files", source))
        except AnsibleFileNotFound:
            raise CannotApply(f"{source} is not a file on the controller") from None


def _remove(run: ModuleRun, image: Image) -> Image | None:
    if not run.is_check:
        run.client.images.delete(image.name)
    run.record({"state": "present", "sha256": image.sha256}, {"state": "absent"})
    return image if run.is_check else None


def _replace(run: ModuleRun, name: str, fields: dict[str, Any]) -> Image:
    """The candidate proves that fleet accepts the files, and keeps them in its store while the name is free."""
    images = run.client.images
    candidate = images.add(f"{name[:STEM_CHARACTERS_MAX]}-candidate-{secrets.token_hex(4)}", **fields)
    try:
        images.delete(name)
        image = images.add(name, **{**fields, "sha256": candidate.sha256})
    except ClientError as refusal:
        if isinstance(refusal, Conflict) and images.get(name).format == ImageFormat.ISO:  # it is in a drive, and stays
            images.delete(candidate.name)
            raise
        run.warn(f"the new version of image {name} stays as {candidate.name}; run the task again, then remove that one")
        raise
    images.delete(candidate.name)
    return image
