"""SQL for the states that instances show but do not store. The table's alias is `i`."""

from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState

IS_PENDING = "i.state = 'creating' AND i.node_id IS NULL"
# compat(0.1.0): it changes the state, and leaves the columns that it does not know.
IS_SLEEPING = "(i.state = 'stopped' AND i.sleeping = 1)"
IS_PAUSED = "(i.state = 'running' AND i.pause_reason IS NOT NULL)"
STATE = f"CASE WHEN {IS_PENDING} THEN 'pending' ELSE i.state END"
SHOWN_STATE = f"CASE WHEN {IS_SLEEPING} THEN 'sleeping' WHEN {IS_PAUSED} THEN 'paused' ELSE {STATE} END"
STORED_AS: dict[str, str] = {
    InstanceState.PENDING: InstanceState.CREATING,
    SLEEPING: InstanceState.STOPPED,
    PAUSED: InstanceState.RUNNING,
}
LIVE = [str(state) for state in InstanceState if state not in {InstanceState.PENDING, InstanceState.DELETED}]
# These read only the rows in question. A guest that is paused does not sleep.
ALL_SLEEPING = f"FROM instances i FORCE INDEX (ix_instances_sleeping_pause_reason) WHERE {IS_SLEEPING}"
ALL_PAUSED = f"FROM instances i FORCE INDEX (ix_instances_sleeping_pause_reason) WHERE i.sleeping = 0 AND {IS_PAUSED}"
