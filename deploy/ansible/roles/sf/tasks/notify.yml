---
# All daemons run as the user sf, so a group that only the reconciler's unit has keeps the others out.
- name: Make the group that may read the URLs of the notifications
  ansible.builtin.group:
    name: sf-fence
    system: true

# Without URLs the file stays, empty, because a rollback may bring back a configuration that names it.
- name: Write the URLs of the notifications
  ansible.builtin.copy:
    content: "{{ sf_notify | map('trim') | join('\n') }}\n"
    dest: /etc/sf/notify
    owner: root
    group: sf-fence
    mode: "0640"
    validate: "{{ sf_validator if sf_validate_config | bool else omit }}"
  vars:
    sf_validator: env FLEET_NOTIFY_FILE=%s /opt/sf/venvs/{{ sf_venv }}/bin/fleet config check --config /dev/null
  register: sf_notify_written
  ignore_errors: true
  no_log: true
  diff: false

# no_log hides the validator's message too, which has no secret.
- name: Require that fleet can use the URLs
  ansible.builtin.fail:
    msg: >-
      sf_notify was not written; its first entry is line 1.
      {{ sf_notify_written.stderr | default(sf_notify_written.msg) }}
  when: sf_notify_written is failed
