"""The API's copies of images that were added by URL. The node's side is `agent/node/image_copies.py`."""

from fleet.ledger.records import images
from fleet.model.image import Image
from fleet.services.base.calls import NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.images.image_store import ImageStore


def has_copy(ctx: Context, image: Image) -> bool:
    """Whether this control host has all files of the image."""
    store = ImageStore(ctx.settings.blobs_path)
    return all(store.path(file.sha256).exists() for file in image.files)


@node_call("images.added_by_url")
def added_by_url(scope: NodeScope) -> list[str]:
    """Return the digests of the files that a node may supply."""
    return list(images.url_file_sizes(scope.db))
