---
- name: Install Redis
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: "{{ sf_redis_units }}"

- name: Let Redis read the host's key
  ansible.builtin.user:
    name: redis
    groups: [sf-tls]
    append: true
  # With --check the group may not exist yet.
  when: not ansible_check_mode

- name: Write the password of Redis's admin
  ansible.builtin.template:
    src: admin.password.j2
    dest: /etc/redis/admin.password
    owner: root
    mode: "0600"
  diff: false

# All hosts must accept a new password before one of them uses it.
- name: Set up Redis's accounts
  ansible.builtin.import_tasks: accounts.yml

- name: Write Redis's configuration
  ansible.builtin.template:
    src: fleet.conf.j2
    dest: /etc/redis/{{ item }}.fleet.conf
    owner: root
    group: redis
    mode: "0640"
  loop: "{{ sf_redis_units }}"
  diff: false

- name: Install the script that repairs the main file before each start
  ansible.builtin.copy:
    src: sf-redis-config
    dest: /usr/local/sbin/
    mode: "0755"

- name: Let the units run it
  ansible.builtin.copy:
    src: "{{ item }}.service.conf"
    dest: /etc/systemd/system/{{ item }}.service.d/
    mode: "0644"
    directory_mode: "0755"
  loop: "{{ sf_redis_units }}"
  register: sf_redis_unit_settings

- name: Load the units' settings  # noqa: no-handler - the restart below needs them
  ansible.builtin.systemd_service:
    daemon_reload: true
  when: sf_redis_unit_settings is changed

- name: Protect Redis from the kernel's OOM killer
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: oom_score
  vars:
    sf_protected_units: "{{ sf_redis_units }}"

- name: Find Redis's primary
  ansible.builtin.shell: |
    if grep -qs '^sentinel monitor fleet ' /etc/redis/sentinel.conf; then
      sed -En 's/^sentinel monitor fleet ([^ ]+).*/primary: "\1"/p; s/^sentinel config-epoch fleet/epoch:/p' \
        /etc/redis/sentinel.conf
    elif grep -qs fleet.conf /etc/redis/redis.conf && ! grep -q ^replicaof /etc/redis/redis.conf; then
      echo '{primary: "{{ sf_addresses[inventory_hostname] }}", epoch: -1}'
    fi
  register: sf_redis_probe
  changed_when: false
  check_mode: false
  when: sf_redis_has_sentinel

- name: Stop if Redis's primary is unknown
  ansible.builtin.fail:
    msg: A new Redis host learns the primary from the others. Add them to --limit.
  when: sf_redis_has_sentinel and sf_redis_states is not any and groups.redis is not subset(ansible_play_batch)

- name: Restart Redis if its files have changed
  ansible.builtin.command:
    argv:
      - bash
      - -c
      - "{{ lookup('ansible.builtin.file', 'restart.sh') }}"
      - restart
      - "{{ item }}"
      - "{{ sf_addresses[inventory_hostname] }}"
      - "{{ sf_redis_primary if sf_redis_has_sentinel else sf_addresses[inventory_hostname] }}"
  loop: "{{ sf_redis_units }}"
  register: sf_redis_restart
  changed_when: sf_redis_restart.stdout != ''
  throttle: 1
