"""Evaluation of placement rules and tag affinity, shared by the stages and by admission."""

from dataclasses import dataclass

from fleet.model.affinity import TagMatch
from fleet.placement.columns import Mask
from fleet.placement.frame import FleetColumns
from fleet.placement.neighbours import InstanceGroup


@dataclass(frozen=True, slots=True)
class FrameGround:
    """What rules can see: the nodes, and the namespace's instances except the one being placed."""

    frame: FleetColumns
    namespace: str
    exclude: str | None

    def matching(self, tag: TagMatch) -> InstanceGroup:
        return self.frame.instances.carrying(self.namespace, {tag.key: tag.value}, self.exclude)

    def hosting(self, tag: TagMatch) -> Mask:
        return self.frame.mask(self.matching(tag).places(self.frame.roster.index))
