"""The Redis ACL rules of a node's account (docs/reference/access.md)."""

from rq.job import Job

from fleet.queue.console import output_channel
from fleet.queue.jobs import queue_key, queue_name


def node_rules(node_id: int) -> str:
    """A node may take its wake-ups, answer its questions and serve its consoles.

    The selectors keep it from writing to its queue, and from publishing anything but console output.
    """
    own = f"{queue_name(node_id)}:*"
    return (
        f"~{queue_key(node_id)} ~{Job.redis_job_namespace_prefix}{node_id}-* resetchannels &{own} "
        f"-@all +ping +select +blpop +del +subscribe +unsubscribe (~{own} +rpush +expire) "
        f"(resetchannels &{output_channel(node_id, '*')} +publish)"
    )
