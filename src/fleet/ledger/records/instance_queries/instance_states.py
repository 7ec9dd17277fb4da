"""SQL for the states that the API shows. The table's alias is `i`."""

from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState

SHOWN_STATE = "CASE WHEN i.sleeping = 1 THEN 'sleeping' WHEN i.pause_reason IS NOT NULL THEN 'paused' ELSE i.state END"
POWER_STATES: dict[str, str] = {SLEEPING: InstanceState.STOPPED, PAUSED: InstanceState.RUNNING}
LIVE = [str(state) for state in InstanceState if state is not InstanceState.DELETED]
# These read only the rows in question. A guest that is paused does not sleep.
_BY_FLAGS = "FROM instances i FORCE INDEX (ix_instances_sleeping_pause_reason)"
ALL_SLEEPING = f"{_BY_FLAGS} WHERE i.sleeping = 1"
ALL_PAUSED = f"{_BY_FLAGS} WHERE i.sleeping = 0 AND i.pause_reason IS NOT NULL"
