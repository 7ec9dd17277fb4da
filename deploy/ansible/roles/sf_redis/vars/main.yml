---
sf_redis_has_sentinel: "{{ groups.redis | length > 1 }}"
sf_redis_units: "{{ ['redis-server'] + (['redis-sentinel'] if sf_redis_has_sentinel else []) }}"

sf_redis_queue_rules: ~rq:* ~node:* &node:* +ping +hset +expire +rpush +sadd +exists +lpos +publish +blpop +info
sf_redis_server_accounts:
  admin: ~* &* +@all
  api: >-
    {{ sf_redis_queue_rules }} +subscribe (~fleet:failed-logins:* +get +ttl +incrby +expire +evalsha +script|load)
  reconciler: "{{ sf_redis_queue_rules }}"
  replication: +ping +psync +replconf
  sentinel: >-
    &__sentinel__:hello +ping +info +role +publish +subscribe +multi +exec +slaveof +replicaof +config|rewrite
    +client|setname +client|kill +script|kill
sf_redis_sentinel_accounts:
  admin: ~* &* +@all
  sentinel: "&* +@all"
  discovery: +ping +sentinel|masters +sentinel|slaves +sentinel|get-master-addr-by-name

# The address for a host that joins: the sentinels' latest choice, else the only server so far, else the first host.
sf_redis_states: "{{ ansible_play_batch | map('extract', hostvars, ['sf_redis_probe', 'stdout']) | map('from_yaml') }}"
sf_redis_primary: >-
  {{ sf_redis_states | select | sort(attribute='epoch') | map(attribute='primary') | last
  | default(sf_addresses[groups.redis[0]]) }}
