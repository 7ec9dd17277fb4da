"""The queue: RQ on Redis. It carries only wake-ups, as JSON; the state of an operation is in the database."""
