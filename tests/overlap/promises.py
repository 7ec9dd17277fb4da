"""What pins and groups promise, as queries for the rows that break it."""

# The steps pin an instance only to the node that it is on, or is to be created on.
STALE_PINS = """SELECT i.name FROM instances i JOIN nodes n ON n.id = i.node_id
    WHERE i.state <> 'deleted' AND i.request ->> '$.placement.node' <> n.name"""

# The moves of tasks whose instance requires the tag `app`, and whether the destination has a charge of such a one.
ATTACHED_MOVES = """SELECT m.operation_id, m.name, EXISTS (
        SELECT 1 FROM charges other JOIN instance_tags t ON t.instance_uuid = other.instance_uuid AND t.tag = 'app'
        WHERE other.node_id = c.node_id AND other.namespace = c.namespace AND other.instance_uuid <> c.instance_uuid
    ) AS has_neighbour
    FROM task_moves m JOIN charges c ON c.operation_uuid = m.operation_id JOIN instances i ON i.uuid = c.instance_uuid
    WHERE i.request ->> '$.affinity.require_with_tag' IS NOT NULL"""
