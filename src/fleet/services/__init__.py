"""Use cases: what a caller may do, as functions over the ledger, the core and the queue.

placing         create, create_batch, resize, migrate, fork, redirect ─ by way of place, replacing, destination
what it sees      snapshots, neighbours, cursor, saved_snapshot
what it answers   guarded, remedies, waiver, placed_event, walk_events, supported, idempotency
asking          explain, capacity, why, decisions, replaying, timeline, node_timeline, weighted_affinity
carrying out    wake, work, workshop, migration_work, settle, heartbeat, sweep, served_nodes, drivers
unfit nodes       preflight, failing
guests            delete, power ─ each through operation_requests; guests, console, images, image_store
operators         operation_control
ground truth    domain_comparison, domain_audit, adopt, lost_node, node_questions
owning          namespaces, claims, authentication, failed_logins, database_clock
nodes           nodes, node_tokens, gpus, resources
watching        views, ledger_health, gauges, metric_catalogue, event_reference
processes       daemon, supervision, leadership, reconciler, context, configuration, cluster_config
"""
