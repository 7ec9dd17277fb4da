"""What workers, hosts and guests do, and how they fail."""

from fleet.agent.watches.panic_watch import PanicWatch
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.instances.update import InstanceUpdate
from fleet.services.operations.changes.update import update_instance
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.daemons import CALL_TROUBLES, CHANGING, HYPERVISOR_TROUBLES, ROUNDS
from tests.overlap.hosts import LEASE_SECONDS, POLLS
from tests.overlap.steps.base import instance_named, node_named, placed, require, step
from tests.overlap.steps.operators import register


@step(0, is_optional=False)
def node(world, name, cpus="3", storage=""):
    """A new node joins."""
    require(name not in world.nodes)
    world.add_node(name, int(cpus), storage).start_worker()
    register(world, name)
    run(world, name, "watcher")


@step(
    40, choices.jobs, one_of("", "", "", "effect", "effect", "effect", "effect", "1", "2", "3", "5"), is_optional=False
)
def run(world, name, job, until=""):
    """A job runs to its end, or until it is about to make the call `until`.

    `until` may also be a number of calls, or `effect`: until the hypervisor has done something.
    """
    process = node_named(world, name).process(job)
    require(process)
    made = [process.next_call] if process.next_call else []

    def stops_before(call):
        has_effect = made and made[-1].removeprefix("hypervisor.") in {*CHANGING, *POLLS}
        if until in {call, str(len(made))} or (until == "effect" and has_effect):
            return True
        made.append(call)
        return False

    world.advance(process, stops_before if until else None)
    if process.has_ended:
        return f"run {name} {job}"
    return None if process.next_call in made else f"run {name} {job} {process.next_call}"


@step(
    1.5,
    choices.nodes_with_worker,
    one_of(*ROUNDS, "watcher", "comparison", "idleness"),
    one_of("", "", "2", "3", "4"),
    is_optional=False,
)
def begin(world, name, job, until=""):
    """A periodic round of the node begins."""
    return run(world, name, job, until)


@step(4, choices.jobs, one_of(*CALL_TROUBLES, *HYPERVISOR_TROUBLES, "lost-reply", "refusal"))
def disturb(world, name, job, trouble):
    """A job runs until one of its calls has met the trouble."""
    process = node_named(world, name).process(job)
    require(process)
    process.trouble = trouble
    world.advance(process, lambda _call: not process.trouble)


@step(3, choices.transfers, is_optional=False)
def transfer(world, name, instance):
    """libvirt takes a migration one phase further, whatever the worker does."""
    host = node_named(world, name).host
    require(world.uuids.get(instance) in host.transfers)
    host.advance_transfer(world.uuids[instance])


@step(0.7, choices.guests)
def shut_down(world, name):
    """The guest powers itself off."""
    uuid = instance_named(world, name).uuid
    for node in world.nodes.values():
        if uuid in node.host.guests and node.host.guests[uuid].state is DomainState.RUNNING:
            node.host.halt(uuid, StopCause.GUEST)


@step(0, choices.guests)
def dirty_memory(world, name):
    """From now on, a live migration of the guest needs a `finish`, unless a `transfer` lets it converge."""
    instance = instance_named(world, name)
    guest = node_named(world, instance.node).host.guests.get(instance.uuid)
    require(guest)
    guest.is_busy = True


@step(1.5, choices.guests, one_of("pause", "pause", "crash", "panic"))
def halt(world, name, how):
    """An operator suspends the guest with virsh, its process dies, its kernel panics, or a write finds no room."""
    uuid = instance_named(world, name).uuid
    hosts = [node.host for node in world.nodes.values() if uuid in node.host.guests]
    require(not any(uuid in host.transfers for host in hosts))
    running = [host for host in hosts if host.guests[uuid].state is DomainState.RUNNING]
    require(running)
    guest = running[0].guests[uuid]
    if how == "crash":
        running[0].halt(uuid, StopCause.CRASHED)
    elif how == "panic":
        require(not guest.adopted)
        guest.state = DomainState.CRASHED
    elif how == "no-room":
        guest.state = DomainState.PAUSED
        guest.paused_by = PauseReason.IO_ERROR
    else:
        guest.state = DomainState.PAUSED
        guest.paused_by = PauseReason.USER
        world.paused_by_operator.add(uuid)


@step(1, choices.instances, one_of("on-failure", "on-failure", "no"))
def restart_policy(world, name, policy):
    instance = instance_named(world, name)
    placed(update_instance(world.ctx, instance.uuid, instance.namespace, InstanceUpdate(restart=policy), by=FLEET))


@step(2, choices.working_nodes)
def kill_worker(world, name):
    node_named(world, name).kill_worker()


@step(8, choices.nodes_without_worker, is_optional=False)
def start_worker(world, name):
    node = node_named(world, name)
    require(node.host.is_on and not node.worker)
    node.start_worker()


@step(1, choices.nodes_with_worker)
def lose_storage(world, name):
    """The node's probe finds its storage offline. The calls that are under way still end."""
    node_named(world, name).is_storage_offline = True


@step(3, choices.nodes_without_storage, is_optional=False)
def regain_storage(world, name):
    node = node_named(world, name)
    node.is_storage_offline = False
    for pool in node.host.pools.values():
        pool.is_offline = False


@step(6, choices.nodes_to_switch_off, one_of("", "", "", "200"))
def power_off(world, name, lease_seconds=LEASE_SECONDS):
    """A shared storage keeps the node's locks for that long."""
    node = node_named(world, name)
    node.kill_worker()
    node.host.power_off(int(lease_seconds))


@step(2, choices.switched_off_nodes, one_of("", "", "unheard"), is_optional=False)
def power_on(world, name, unheard=""):
    """`unheard`: its worker starts before its first sample arrives."""
    node = node_named(world, name)
    require(not node.host.is_on)
    node.host.power_on()
    node.start_worker()
    if not unheard:
        node.sample()


@step(0, choices.nodes_with_worker)
def watch_panics(world, name):
    """The node's `sf-resources` looks twice, and so resumes its panicked guests."""
    watch = PanicWatch(node_named(world, name).host)
    watch.look()
    watch.look()
