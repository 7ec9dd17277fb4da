"""Everything that can happen in the simulation. A step is a line of text: the name of a function, and its words.

To add a command, write a function that calls its service as its route does. `@step` gives its weight, and for each
word a function that lists the values which make sense now; a value that is listed twice is twice as likely. A step
that makes no sense, as after shrinking, raises `Impossible` or a `FleetError` and has no effect.
Only a theme (`themes.py`) draws a step with the weight 0.
"""

from tests.overlap.steps import (
    backups,
    cdroms,
    data_disks,
    firmware,
    groups,
    hardware,
    instances,
    nodes,
    operators,
    reconciler,
    rescues,
    revivals,
    snapshots,
    takeovers,
)
from tests.overlap.steps.base import REGISTERED

# A seed draws steps by their position, which must not depend on the order of imports.
SUBJECTS = (
    instances,
    snapshots,
    hardware,
    data_disks,
    operators,
    backups,
    reconciler,
    nodes,
    groups,
    rescues,
    revivals,
    cdroms,
    takeovers,
    firmware,
)
STEPS = {
    name: step for subject in SUBJECTS for name, step in REGISTERED.items() if step.run.__module__ == subject.__name__
}
