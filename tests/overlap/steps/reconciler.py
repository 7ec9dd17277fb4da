"""The reconciler's duties, and the passing of time."""

from fleet.services.audit import survey
from fleet.services.disk_snapshots import catalogue
from fleet.services.recovery import removed_node, returned_instances
from fleet.services.tasks import runner
from fleet.services.tasks import steps as task_steps
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.fencer import fencing_turn
from tests.overlap.steps.base import node_named, step


@step(12, choices.tasks, is_optional=False)
def lead(world, kind=None):
    """The leading reconciler runs one step of each task, or of those of one kind."""
    world.ctx.views.refresh()
    lease = world.reconciler.leadership.acquire()
    for task in world.running_tasks():
        if kind in {None, task["kind"]}:
            runner.advance(world.ctx, lease, task["id"])


@step(2, choices.nodes_with_worker, one_of("", "", "", "failing", "deposed"))
def freeze(world, name, trouble=""):
    """The node's daemons hang while its guests run, until `AUTO_EVACUATE` has had its turn."""
    node = node_named(world, name)
    node.kill_worker()
    node.is_frozen = True
    try:
        fencing_turn(world, trouble)
    finally:
        node.is_frozen = False


DUTIES = {
    "missing": lambda world: world.reconciler.mark_missing(),
    "returned": lambda world: returned_instances.resume_returned(world.ctx),
    "stranded": lambda world: removed_node.end_stranded(world.ctx),
    "stalled": lambda world: task_steps.withdraw_stalled_after_end(world.ctx),
    "waiting": lambda world: world.wait_queue.advance(),
    "survey": lambda world: survey.advance(world.ctx),
    "store": lambda world: catalogue.tidy(world.ctx),
    "counters": lambda world: world.reconciler.run_pass("interval"),
}


@step(1.5, choices.duties, is_optional=False)
def reconcile(world, duty):
    DUTIES[duty](world)


@step(3, choices.pauses, is_optional=False)
def wait(world, seconds):
    """Time passes, and the sweeper runs. Live nodes renew their leases and send samples."""
    world.wait(float(seconds))
    world.reconciler.sweep()
    world.ctx.views.refresh()
