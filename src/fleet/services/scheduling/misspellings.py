"""The nodes, images and tags that a request with an unknown name may have meant."""

from collections.abc import Iterator, Sequence

from fleet.ledger.records.instance_queries import instance_names
from fleet.model.input_errors import shown
from fleet.model.request import InstanceRequest, PlacementRequest, Reason
from fleet.model.scheduling.affinity import TagMatch
from fleet.model.scheduling.similar_tags import CHECKED_MAX, labels_named, similar_tag_warnings, tags_named
from fleet.model.spelling import did_you_mean
from fleet.placement.fleet_columns import NodeIndex
from fleet.services.base.context import Context
from fleet.services.base.similar_names import similar_images, similar_nodes


def of_refusal(
    ctx: Context, code: str | None, nodes: Sequence[str | None], image: str, *, sees_nodes: bool
) -> list[str]:
    """`nodes` and `image` are the names in the refused request."""
    if code == "unknown_image":
        return similar_images(ctx.database, image)
    if code == "node_not_found" and sees_nodes:
        return similar_nodes(ctx.database, *filter(None, nodes))
    return []


def image_warnings(ctx: Context, request: PlacementRequest, nodes: NodeIndex) -> tuple[str, ...]:
    """Simulated nodes take any text as an image, so among real nodes a typo would silently give no guest."""
    is_unregistered = bool(request.image) and request.image_needs is None and not request.snapshot
    if not is_unregistered or request.external or request.reason is not Reason.CREATE or not nodes.offers:
        return ()
    remedy = did_you_mean(similar_images(ctx.database, request.image)) or "; see `fleet image list`"
    return (f"no image is called {shown(request.image)}, so no real node can boot it{remedy}",)


def may_misspell_tags(request: InstanceRequest) -> bool:
    """A cheap test for the path of a create. Most constraints keep an instance from those with its own tags."""
    named = tags_named(request.placement_rules, request.affinity_spec)
    return not all(tag.matches(request.tags) for tag in named) or bool(labels_named(request.placement_rules))


def tag_warnings(ctx: Context, namespace: str, request: InstanceRequest, *, refresh: bool = False) -> tuple[str, ...]:
    """Without `refresh`, call it after a decision on the request, which has read the tags."""
    warnings = []
    named = [tag for tag in tags_named(request.placement_rules, request.affinity_spec) if not tag.matches(request.tags)]
    if named:
        tagged = ctx.neighbours.of(namespace)
        in_use = tagged.tags_unless_used([(tag.key, tag.value) for tag in named], refresh=refresh)
        if in_use:
            warnings += similar_tag_warnings(named, in_use, "no instance has the tag")
        unused = [tag for tag in named if not tagged.is_used((tag.key, tag.value))]
        warnings += _name_warnings(ctx, namespace, unused[:CHECKED_MAX])
    return tuple(warnings)


def label_warnings(ctx: Context, request: InstanceRequest, *, refresh: bool = False) -> list[str]:
    """Only for a caller who sees the nodes. Without `refresh`, call it after a decision, which has read them."""
    labels = labels_named(request.placement_rules)
    if not labels:
        return []
    frame = ctx.views.peek().frame if refresh else ctx.views.last_frame()
    if all(frame.nodes.labelled(label.key).equal(label.value or "").any() for label in labels):
        return []  # only otherwise is it worth reading the labels of all nodes
    of_nodes = (label for node in frame.nodes.attributes for label in node.labels.items())
    return similar_tag_warnings(labels, of_nodes, "no node has the label")


def _name_warnings(ctx: Context, namespace: str, unused: Sequence[TagMatch]) -> Iterator[str]:
    """Find the tags such as `db` or `name=db` that were meant to name an instance."""
    for tag in unused:
        if tag.value and tag.key != "name":
            continue
        name = tag.value or tag.key
        if instance_names.holder(ctx.database, namespace, name):
            yield (
                f"{name} is the name of an instance, but a constraint matches only tags, so this one matches nothing; "
                f"give that instance the tag {tag.key}{f'={name}' if tag.value else ''}"
            )
