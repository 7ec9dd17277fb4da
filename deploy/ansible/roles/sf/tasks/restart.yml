---
# Type=notify: this returns when the daemon is ready, and fails when it does not come up.
- name: Restart the daemon
  ansible.builtin.systemd_service:
    name: "{{ sf_unit }}.service"
    state: restarted
    daemon_reload: true
  # A daemon waits for MariaDB and Redis without a limit; the rollout must not.
  timeout: 180

- name: Store the digest of this restart
  ansible.builtin.copy:
    content: "{{ sf_digests[sf_unit] }}\n"
    dest: "/etc/sf/deployed/{{ sf_unit }}"
    owner: root
    group: root
    mode: "0644"
