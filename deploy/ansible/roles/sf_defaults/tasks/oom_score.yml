---
# For the servers in sf_protected_units. fleet's own units have the same score.
- name: Create the drop-in directories
  ansible.builtin.file:
    path: /etc/systemd/system/{{ item }}.service.d
    state: directory
    mode: "0755"
  loop: "{{ sf_protected_units }}"

- name: Let the kernel kill guests before this server when memory runs out
  ansible.builtin.copy:
    content: |
      # Written by the rollout.
      [Service]
      OOMScoreAdjust=-900
    dest: /etc/systemd/system/{{ item }}.service.d/fleet-oom.conf
    mode: "0644"
  loop: "{{ sf_protected_units }}"
  register: sf_oom_settings

# A container may not lower a score. systemd ignores that too.
- name: Protect the running server without a restart  # noqa: no-handler command-instead-of-module
  ansible.builtin.shell: |
    systemctl daemon-reload || exit
    pid=$(systemctl show --value --property MainPID {{ item | quote }})
    [ "$pid" = 0 ] || echo -900 >"/proc/$pid/oom_score_adj" || true
  loop: "{{ sf_protected_units }}"
  changed_when: true
  when: sf_oom_settings is changed
