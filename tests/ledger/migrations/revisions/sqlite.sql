-- r0001
CREATE INDEX IF NOT EXISTS ix_charges_namespace ON charges (namespace);
CREATE INDEX ix_charges_node_id_placed_at ON charges (node_id, placed_at);
CREATE INDEX ix_charges_payer ON charges (payer);
CREATE INDEX ix_decision_bases_created_at ON decision_bases (created_at);
CREATE INDEX ix_decisions_created_at ON decisions (created_at);
CREATE INDEX ix_decisions_instance_uuid ON decisions (instance_uuid);
CREATE INDEX ix_decisions_namespace_created_at ON decisions (namespace, created_at);
CREATE INDEX ix_events_at ON events (at);
CREATE INDEX ix_events_object_type_object_id_id ON events (object_type, object_id, id);
CREATE INDEX ix_idempotency_keys_created_at ON idempotency_keys (created_at);
CREATE INDEX ix_instances_namespace_created_at ON instances (namespace, created_at);
CREATE INDEX ix_instances_node_id ON instances (node_id);
CREATE INDEX ix_instances_state_updated_at ON instances (state, updated_at);
CREATE INDEX ix_namespace_claims_namespace ON namespace_claims (namespace);
CREATE INDEX ix_node_metrics_updated_at ON node_metrics (updated_at);
CREATE INDEX ix_nodes_updated_at ON nodes (updated_at);
CREATE INDEX ix_operations_instance_uuid ON operations (instance_uuid);
CREATE INDEX ix_operations_namespace_created_at ON operations (namespace, created_at);
CREATE INDEX ix_operations_node_id_state ON operations (node_id, state);
CREATE INDEX ix_operations_state_next_attempt_at ON operations (state, next_attempt_at);
CREATE INDEX ix_scheduler_node_capacity_updated_at ON scheduler_node_capacity (updated_at);
CREATE TABLE IF NOT EXISTS charges (
    id INTEGER NOT NULL,
    instance_uuid VARCHAR(36) NOT NULL,
    role VARCHAR(16) NOT NULL,
    node_id BIGINT NOT NULL,
    namespace VARCHAR(63) NOT NULL,
    payer VARCHAR(36),
    cpus BIGINT DEFAULT '0' NOT NULL,
    memory_mb BIGINT DEFAULT '0' NOT NULL,
    disk_gb BIGINT DEFAULT '0' NOT NULL,
    instances BIGINT DEFAULT '0' NOT NULL,
    placed_at BIGINT NOT NULL,
    settled_at BIGINT,
    CONSTRAINT pk_charges PRIMARY KEY (id),
    CONSTRAINT uq_charges_instance_uuid_role UNIQUE (instance_uuid, role)
);
CREATE TABLE IF NOT EXISTS cluster_capacity (
    id INTEGER NOT NULL,
    total_cpus BIGINT DEFAULT '0' NOT NULL,
    total_memory_mb BIGINT DEFAULT '0' NOT NULL,
    total_disk_gb BIGINT DEFAULT '0' NOT NULL,
    unlimited_cpus BIGINT DEFAULT '0' NOT NULL,
    unlimited_memory_mb BIGINT DEFAULT '0' NOT NULL,
    unlimited_disk_gb BIGINT DEFAULT '0' NOT NULL,
    claimed_cpus BIGINT DEFAULT '0' NOT NULL,
    claimed_memory_mb BIGINT DEFAULT '0' NOT NULL,
    claimed_disk_gb BIGINT DEFAULT '0' NOT NULL,
    unclaimed_used_cpus BIGINT DEFAULT '0' NOT NULL,
    unclaimed_used_memory_mb BIGINT DEFAULT '0' NOT NULL,
    unclaimed_used_disk_gb BIGINT DEFAULT '0' NOT NULL,
    overage_cpus BIGINT DEFAULT '0' NOT NULL,
    overage_memory_mb BIGINT DEFAULT '0' NOT NULL,
    overage_disk_gb BIGINT DEFAULT '0' NOT NULL,
    counted_nodes BIGINT DEFAULT '0' NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_cluster_capacity PRIMARY KEY (id),
    CONSTRAINT ck_cluster_capacity_singleton CHECK (id = 1)
);
CREATE TABLE IF NOT EXISTS config (
    name VARCHAR(64) NOT NULL,
    value VARCHAR(1000) NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_config PRIMARY KEY (name)
);
CREATE TABLE IF NOT EXISTS decision_bases (
    id VARCHAR(36) NOT NULL,
    parent VARCHAR(36),
    body BLOB NOT NULL,
    created_at BIGINT NOT NULL,
    CONSTRAINT pk_decision_bases PRIMARY KEY (id)
);
CREATE TABLE IF NOT EXISTS decisions (
    id VARCHAR(36) NOT NULL,
    instance_uuid VARCHAR(36),
    namespace VARCHAR(63) NOT NULL,
    reason VARCHAR(16) NOT NULL,
    outcome VARCHAR(16) NOT NULL,
    code VARCHAR(32) DEFAULT '' NOT NULL,
    node_id BIGINT,
    seed BIGINT NOT NULL,
    base_id VARCHAR(36),
    changes BLOB NOT NULL,
    record BLOB NOT NULL,
    request JSON NOT NULL,
    walk JSON NOT NULL,
    summary VARCHAR(2000) NOT NULL,
    version VARCHAR(32) NOT NULL,
    created_at BIGINT NOT NULL,
    CONSTRAINT pk_decisions PRIMARY KEY (id)
);
CREATE TABLE IF NOT EXISTS events (
    id INTEGER NOT NULL,
    object_type VARCHAR(16) NOT NULL,
    object_id VARCHAR(63) NOT NULL,
    at BIGINT NOT NULL,
    level VARCHAR(8) DEFAULT 'info' NOT NULL,
    message VARCHAR(255) NOT NULL,
    payload JSON NOT NULL,
    CONSTRAINT pk_events PRIMARY KEY (id)
);
CREATE TABLE IF NOT EXISTS idempotency_keys (
    namespace VARCHAR(63) NOT NULL,
    idempotency_key VARCHAR(255) NOT NULL,
    digest VARCHAR(64) NOT NULL,
    status INTEGER NOT NULL,
    answer JSON NOT NULL,
    created_at BIGINT NOT NULL,
    CONSTRAINT pk_idempotency_keys PRIMARY KEY (namespace, idempotency_key)
);
CREATE TABLE IF NOT EXISTS instance_tags (
    instance_uuid VARCHAR(36) NOT NULL,
    tag VARCHAR(128) NOT NULL,
    value VARCHAR(1000) DEFAULT '' NOT NULL,
    CONSTRAINT pk_instance_tags PRIMARY KEY (instance_uuid, tag)
);
CREATE TABLE IF NOT EXISTS instances (
    uuid VARCHAR(36) NOT NULL,
    namespace VARCHAR(63) NOT NULL,
    name VARCHAR(63) NOT NULL,
    cpus BIGINT DEFAULT '0' NOT NULL,
    memory_mb BIGINT DEFAULT '0' NOT NULL,
    disk_gb BIGINT DEFAULT '0' NOT NULL,
    image VARCHAR(1000) DEFAULT '' NOT NULL,
    request JSON NOT NULL,
    state VARCHAR(16) NOT NULL,
    node_id BIGINT,
    placement_attempts INTEGER DEFAULT '1' NOT NULL,
    decision_id VARCHAR(36),
    error TEXT,
    created_at BIGINT NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_instances PRIMARY KEY (uuid)
);
CREATE TABLE IF NOT EXISTS leases (
    name VARCHAR(64) NOT NULL,
    holder VARCHAR(128) DEFAULT '' NOT NULL,
    number BIGINT DEFAULT '0' NOT NULL,
    expires_at BIGINT DEFAULT '0' NOT NULL,
    CONSTRAINT pk_leases PRIMARY KEY (name)
);
CREATE TABLE IF NOT EXISTS namespace_claims (
    uuid VARCHAR(36) NOT NULL,
    namespace VARCHAR(63) NOT NULL,
    limit_cpus BIGINT DEFAULT '0' NOT NULL,
    limit_memory_mb BIGINT DEFAULT '0' NOT NULL,
    limit_disk_gb BIGINT DEFAULT '0' NOT NULL,
    used_cpus BIGINT DEFAULT '0' NOT NULL,
    used_memory_mb BIGINT DEFAULT '0' NOT NULL,
    used_disk_gb BIGINT DEFAULT '0' NOT NULL,
    coverage_state VARCHAR(16) DEFAULT 'active' NOT NULL,
    folded BOOLEAN DEFAULT '0' NOT NULL,
    expires_at BIGINT NOT NULL,
    created_at BIGINT NOT NULL,
    updated_at BIGINT NOT NULL,
    active_namespace VARCHAR(63) GENERATED ALWAYS AS (CASE WHEN coverage_state = 'active' THEN namespace ELSE NULL END) STORED,
    CONSTRAINT pk_namespace_claims PRIMARY KEY (uuid),
    CONSTRAINT uq_namespace_claims_active_namespace UNIQUE (active_namespace)
);
CREATE TABLE IF NOT EXISTS namespace_keys (
    namespace VARCHAR(63) NOT NULL,
    name VARCHAR(63) NOT NULL,
    key_hash VARCHAR(255) NOT NULL,
    created_at BIGINT NOT NULL,
    expires_at BIGINT,
    CONSTRAINT pk_namespace_keys PRIMARY KEY (namespace, name)
);
CREATE TABLE IF NOT EXISTS namespaces (
    name VARCHAR(63) NOT NULL,
    created_at BIGINT NOT NULL,
    deleted_at BIGINT,
    CONSTRAINT pk_namespaces PRIMARY KEY (name)
);
CREATE TABLE IF NOT EXISTS node_metrics (
    node_id INTEGER NOT NULL,
    metrics JSON NOT NULL,
    failed JSON NOT NULL,
    is_hypervisor BOOLEAN,
    cpu_load_1 NUMERIC(20, 3),
    cpu_schedulable BIGINT,
    memory_max BIGINT,
    memory_available BIGINT,
    disk_total_gb BIGINT,
    disk_free_gb BIGINT,
    sample_at BIGINT NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_node_metrics PRIMARY KEY (node_id)
);
CREATE TABLE IF NOT EXISTS nodes (
    id INTEGER NOT NULL,
    name VARCHAR(63) NOT NULL,
    labels JSON NOT NULL,
    region VARCHAR(63) DEFAULT '' NOT NULL,
    arch VARCHAR(16) DEFAULT '' NOT NULL,
    backend VARCHAR(16) DEFAULT '' NOT NULL,
    sleepy_pool BOOLEAN DEFAULT '0' NOT NULL,
    max_instances BIGINT,
    gpu_kind VARCHAR(128) DEFAULT '' NOT NULL,
    state VARCHAR(16) DEFAULT 'created' NOT NULL,
    scheduling VARCHAR(16) DEFAULT 'enabled' NOT NULL,
    good_probes INTEGER DEFAULT '0' NOT NULL,
    token_hash VARCHAR(255) DEFAULT '' NOT NULL,
    registered_at BIGINT NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_nodes PRIMARY KEY (id),
    CONSTRAINT uq_nodes_name UNIQUE (name)
);
CREATE TABLE IF NOT EXISTS operations (
    uuid VARCHAR(36) NOT NULL,
    kind VARCHAR(16) NOT NULL,
    state VARCHAR(16) NOT NULL,
    instance_uuid VARCHAR(36) NOT NULL,
    namespace VARCHAR(63) NOT NULL,
    node_id BIGINT NOT NULL,
    step VARCHAR(32) DEFAULT '' NOT NULL,
    attempts INTEGER DEFAULT '0' NOT NULL,
    attempts_max INTEGER DEFAULT '5' NOT NULL,
    lease_owner VARCHAR(128),
    lease_number BIGINT DEFAULT '0' NOT NULL,
    lease_expires_at BIGINT,
    next_attempt_at BIGINT NOT NULL,
    error TEXT,
    created_at BIGINT NOT NULL,
    updated_at BIGINT NOT NULL,
    finished_at BIGINT,
    CONSTRAINT pk_operations PRIMARY KEY (uuid)
);
CREATE TABLE IF NOT EXISTS scheduler_node_capacity (
    node_id INTEGER NOT NULL,
    limit_cpus BIGINT,
    limit_memory_mb BIGINT,
    limit_disk_gb BIGINT,
    limit_instances BIGINT,
    used_cpus BIGINT DEFAULT '0' NOT NULL,
    used_memory_mb BIGINT DEFAULT '0' NOT NULL,
    used_disk_gb BIGINT DEFAULT '0' NOT NULL,
    used_instances BIGINT DEFAULT '0' NOT NULL,
    pending_memory_mb BIGINT DEFAULT '0' NOT NULL,
    pending_disk_gb BIGINT DEFAULT '0' NOT NULL,
    expected_demand NUMERIC(20, 3) DEFAULT '0' NOT NULL,
    cpu_load_1 NUMERIC(20, 3),
    cpu_schedulable BIGINT,
    state VARCHAR(16) NOT NULL,
    scheduling VARCHAR(16) NOT NULL,
    counted BOOLEAN DEFAULT '0' NOT NULL,
    sample_at BIGINT NOT NULL,
    generation BIGINT DEFAULT '0' NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_scheduler_node_capacity PRIMARY KEY (node_id)
);
-- r0002
ALTER TABLE charges ADD COLUMN grown_at BIGINT;
ALTER TABLE charges ADD COLUMN grown_cpus BIGINT DEFAULT '0' NOT NULL;
ALTER TABLE charges ADD COLUMN grown_disk_gb BIGINT DEFAULT '0' NOT NULL;
ALTER TABLE charges ADD COLUMN grown_memory_mb BIGINT DEFAULT '0' NOT NULL;
-- r0003
ALTER TABLE charges ADD COLUMN gpu_kind VARCHAR(128) DEFAULT '' NOT NULL;
ALTER TABLE charges ADD COLUMN gpu_profile VARCHAR(16) DEFAULT '' NOT NULL;
ALTER TABLE charges ADD COLUMN gpus BIGINT DEFAULT '0' NOT NULL;
ALTER TABLE charges ADD COLUMN gpus_counted BIGINT DEFAULT '0' NOT NULL;
ALTER TABLE charges ADD COLUMN sleepy BOOLEAN DEFAULT '0' NOT NULL;
ALTER TABLE scheduler_node_capacity ADD COLUMN sleepy_memory_mb BIGINT DEFAULT '0' NOT NULL;
CREATE INDEX ix_node_gpu_pools_updated_at ON node_gpu_pools (updated_at);
CREATE INDEX ix_node_gpus_bound_to ON node_gpus (bound_to);
CREATE INDEX ix_node_gpus_node_id ON node_gpus (node_id);
CREATE INDEX ix_node_gpus_updated_at ON node_gpus (updated_at);
CREATE TABLE IF NOT EXISTS node_gpu_pools (
    node_id BIGINT NOT NULL,
    profile VARCHAR(16) NOT NULL,
    total BIGINT DEFAULT '0' NOT NULL,
    used BIGINT DEFAULT '0' NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_node_gpu_pools PRIMARY KEY (node_id, profile)
);
CREATE TABLE IF NOT EXISTS node_gpus (
    uuid VARCHAR(128) NOT NULL,
    node_id BIGINT NOT NULL,
    unit VARCHAR(8) NOT NULL,
    position INTEGER NOT NULL,
    model VARCHAR(255) DEFAULT '' NOT NULL,
    profile VARCHAR(16) DEFAULT '' NOT NULL,
    kind VARCHAR(128) DEFAULT '' NOT NULL,
    parent_gpu_uuid VARCHAR(128) DEFAULT '' NOT NULL,
    mig_capable BOOLEAN DEFAULT '0' NOT NULL,
    mig_mode BOOLEAN DEFAULT '0' NOT NULL,
    memory_mb BIGINT,
    details JSON NOT NULL,
    missing BOOLEAN DEFAULT '0' NOT NULL,
    bound_to VARCHAR(36),
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_node_gpus PRIMARY KEY (uuid)
);
-- r0004
ALTER TABLE decisions ADD COLUMN neighbours BLOB;
CREATE INDEX ix_charges_namespace_node_id ON charges (namespace, node_id);
CREATE INDEX ix_instances_namespace_updated_at ON instances (namespace, updated_at);
CREATE INDEX ix_node_labels_label_value ON node_labels (label, value);
CREATE TABLE IF NOT EXISTS node_labels (
    node_id INTEGER NOT NULL,
    label VARCHAR(63) NOT NULL,
    value VARCHAR(63) NOT NULL,
    CONSTRAINT pk_node_labels PRIMARY KEY (node_id, label)
);
DROP INDEX ix_charges_namespace;
-- r0005
ALTER TABLE charges ADD COLUMN ahead_cpus BIGINT DEFAULT '0' NOT NULL;
ALTER TABLE charges ADD COLUMN ahead_disk_gb BIGINT DEFAULT '0' NOT NULL;
ALTER TABLE charges ADD COLUMN ahead_memory_mb BIGINT DEFAULT '0' NOT NULL;
-- r0006
ALTER TABLE config ADD COLUMN updated_by VARCHAR(255) DEFAULT '' NOT NULL;
-- r0007
ALTER TABLE namespace_keys ADD COLUMN former_created_at BIGINT;
ALTER TABLE namespace_keys ADD COLUMN former_ends_at BIGINT;
ALTER TABLE namespace_keys ADD COLUMN former_hash VARCHAR(255) DEFAULT '' NOT NULL;
ALTER TABLE namespace_keys ADD COLUMN selector VARCHAR(16) DEFAULT '' NOT NULL;
CREATE INDEX ix_namespace_keys_expires_at ON namespace_keys (expires_at);
-- r0008
CREATE TABLE IF NOT EXISTS forgotten_events (
    message VARCHAR(255) NOT NULL,
    events BIGINT NOT NULL,
    CONSTRAINT pk_forgotten_events PRIMARY KEY (message)
);
-- r0009
ALTER TABLE events ADD COLUMN done_by VARCHAR(255);
CREATE INDEX ix_events_done_by_id ON events (done_by, id);
-- r0010
ALTER TABLE instances ADD COLUMN guest JSON;
ALTER TABLE instances ADD COLUMN image_id VARCHAR(36);
ALTER TABLE nodes ADD COLUMN create_failures INTEGER DEFAULT '0' NOT NULL;
ALTER TABLE nodes ADD COLUMN ranks_last_until BIGINT;
ALTER TABLE nodes ADD COLUMN worker JSON;
ALTER TABLE nodes ADD COLUMN worker_since BIGINT;
ALTER TABLE operations ADD COLUMN progress VARCHAR(255) DEFAULT '' NOT NULL;
CREATE INDEX ix_images_initrd_sha256 ON images (initrd_sha256);
CREATE INDEX ix_images_sha256 ON images (sha256);
CREATE INDEX ix_instances_image_id ON instances (image_id);
CREATE INDEX ix_nodes_ranks_last_until ON nodes (ranks_last_until);
CREATE TABLE images (
    id VARCHAR(36) NOT NULL,
    name VARCHAR(63) NOT NULL,
    format VARCHAR(8) NOT NULL,
    arch VARCHAR(16) NOT NULL,
    min_disk_gb BIGINT NOT NULL,
    sha256 VARCHAR(64) NOT NULL,
    size_bytes BIGINT NOT NULL,
    url VARCHAR(2000) DEFAULT '' NOT NULL,
    initrd_sha256 VARCHAR(64) DEFAULT '' NOT NULL,
    initrd_size_bytes BIGINT DEFAULT '0' NOT NULL,
    initrd_url VARCHAR(2000) DEFAULT '' NOT NULL,
    created_at BIGINT NOT NULL,
    removed_at BIGINT,
    live_name VARCHAR(63) GENERATED ALWAYS AS (CASE WHEN removed_at IS NULL THEN name ELSE NULL END) STORED,
    CONSTRAINT pk_images PRIMARY KEY (id),
    CONSTRAINT uq_images_live_name UNIQUE (live_name)
);
-- r0011
ALTER TABLE instances ADD COLUMN origin VARCHAR(16) DEFAULT 'created' NOT NULL;
ALTER TABLE nodes ADD COLUMN consecutive_failures INTEGER DEFAULT '0' NOT NULL;
ALTER TABLE nodes ADD COLUMN domain_differences JSON;
ALTER TABLE scheduler_node_capacity ADD COLUMN storage VARCHAR(63) DEFAULT '' NOT NULL;
CREATE INDEX ix_scheduler_node_capacity_storage ON scheduler_node_capacity (storage);
CREATE TABLE storages (
    name VARCHAR(63) NOT NULL,
    used_disk_gb BIGINT DEFAULT '0' NOT NULL,
    pending_disk_gb BIGINT DEFAULT '0' NOT NULL,
    total_disk_gb BIGINT DEFAULT '0' NOT NULL,
    updated_at BIGINT NOT NULL,
    CONSTRAINT pk_storages PRIMARY KEY (name)
);
-- r0012
ALTER TABLE instances ADD COLUMN lost_from VARCHAR(16);
ALTER TABLE instances ADD COLUMN next_size JSON;
ALTER TABLE instances ADD COLUMN sleeping BOOLEAN DEFAULT '0' NOT NULL;
ALTER TABLE instances ADD COLUMN wait_deadline_at BIGINT;
ALTER TABLE instances ADD COLUMN wait_reason TEXT;
ALTER TABLE operations ADD COLUMN cancel_requested_at BIGINT;
ALTER TABLE operations ADD COLUMN deadline_at BIGINT;
ALTER TABLE operations ADD COLUMN params JSON;
CREATE INDEX ix_node_load_node_id ON node_load (node_id);
CREATE INDEX ix_tasks_state_created_at ON tasks (state, created_at);
CREATE TABLE node_load (
    slot INTEGER NOT NULL,
    node_id BIGINT NOT NULL,
    began_at BIGINT NOT NULL,
    readings INTEGER NOT NULL,
    cpu NUMERIC(20, 3),
    memory NUMERIC(20, 3),
    CONSTRAINT pk_node_load PRIMARY KEY (slot, node_id)
);
CREATE TABLE node_spawns (
    arch VARCHAR(16) NOT NULL,
    pool VARCHAR(16) NOT NULL,
    id VARCHAR(36) NOT NULL,
    state VARCHAR(16) NOT NULL,
    request JSON NOT NULL,
    node VARCHAR(63),
    error TEXT,
    requested_at BIGINT NOT NULL,
    deadline_at BIGINT NOT NULL,
    CONSTRAINT pk_node_spawns PRIMARY KEY (arch, pool)
);
CREATE TABLE task_moves (
    task_id VARCHAR(36) NOT NULL,
    position INTEGER NOT NULL,
    instance_uuid VARCHAR(36) NOT NULL,
    name VARCHAR(63) NOT NULL,
    namespace VARCHAR(63) NOT NULL,
    source VARCHAR(63) NOT NULL,
    destination VARCHAR(63),
    state VARCHAR(16) NOT NULL,
    why TEXT NOT NULL,
    operation_id VARCHAR(36),
    attempts INTEGER NOT NULL,
    retry_at BIGINT NOT NULL,
    details JSON NOT NULL,
    CONSTRAINT pk_task_moves PRIMARY KEY (task_id, position)
);
CREATE TABLE tasks (
    id VARCHAR(36) NOT NULL,
    kind VARCHAR(16) NOT NULL,
    node VARCHAR(63) NOT NULL,
    state VARCHAR(16) NOT NULL,
    active BOOLEAN,
    reason TEXT NOT NULL,
    started_by VARCHAR(255) NOT NULL,
    expected_seconds BIGINT,
    details JSON NOT NULL,
    params JSON NOT NULL,
    lease_number BIGINT DEFAULT '0' NOT NULL,
    created_at BIGINT NOT NULL,
    updated_at BIGINT NOT NULL,
    deadline_at BIGINT NOT NULL,
    finished_at BIGINT,
    CONSTRAINT pk_tasks PRIMARY KEY (id),
    CONSTRAINT uq_tasks_kind_node_active UNIQUE (kind, node, active)
);
