---
# Reads the hosts and changes nothing.

- name: Reach the host
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", distribution, hardware, pkg_mgr, platform, service_mgr, user]

- name: Reach the hosts outside --limit that the run needs  # noqa: run-once[task] - the plays use the linear strategy
  ansible.builtin.ping:
  delegate_to: "{{ item }}"
  loop: "{{ [sf_control_host] | difference(ansible_play_hosts) }}"
  when: sf_manage_services | bool
  run_once: true

- name: Look at the installation
  ansible.builtin.shell: |
    ls -d /etc/sf/config /etc/sf/tls/ca.pem /etc/pki/libvirt/ca.pem /etc/pki/qemu/ca.pem /opt/sf/sf-deploy
    ls /etc/sf/fence.json /etc/sf/notify /etc/sf/secrets/offsite /etc/mysql/galera/ca.pem
    ls /etc/systemd/system/sf-resources.service && ! grep -qs ^NODE_TOKEN_FILE= /etc/sf/config && echo no-token
    ls /opt/sf/venv/lib/*/site-packages/fleet/ledger/migrations/versions/r0010_* && echo knows-tokens
    sed 's/^/ceph-id=/' /etc/sf/ceph.id
    test -e /etc/sf/hardware.json -o -e /var/lib/sf-hardware/record.json && echo hardware
    grep -qs AUTH_SECRET /etc/sf/secrets/sf-api && echo auth-secret
    grep -qs -e '://sf_schema:.*/etc/sf/tls' -e '://api:.*/etc/sf/tls' /etc/sf/secrets/ctl && echo generated-passwords
    grep -qs /etc/sf/secrets /etc/systemd/system/sf-*.service.d/10-paths.conf && echo secret-files
    grep -qs -e DATABASE_URL -e REDIS_URL -e AUTH_SECRET -e METRICS_TOKEN /etc/sf/config && echo secret-in-config
    test -e /usr/share/nodejs/xterm/lib/xterm.js && echo xterm
    test -e /etc/systemd/system/keepalived-fleet.service && echo keepalived
    test -e /etc/systemd/system/sf-vlans.service && echo vlans
    grep -s ^NODE_NETWORKS= /etc/sf/config && echo networks
    grep -qs "^NODE_NETWORKS='default=user[,']" /etc/sf/config && echo user-network
    python3 -c 'import ensurepip, venv' && echo venv
  register: sf_found
  changed_when: false
  failed_when: false
  check_mode: false

- name: Check the host
  ansible.builtin.assert:
    that: sf_faults == []
    quiet: true
    fail_msg: "{{ sf_faults | join('\n') }}"
  vars:
    sf_faults: "{{ sf_found.stdout_lines | sf_preflight_faults(new_ca=sf_tls_new_ca | default(false) | bool) }}"

- name: Check new second names of bridges
  ansible.builtin.include_tasks: check_second_names.yml
  vars:
    sf_name_pairs: "{{ sf_node_networks | sf_plain | sf_new_second_names(sf_found.stdout_lines) }}"
  when:
    - "'hypervisors' in group_names and sf_manage_services | bool and sf_control_host != 'none'"
    - sf_name_pairs | length > 0

- name: Check the floating address
  ansible.builtin.import_role:
    name: sf_keepalived
    tasks_from: preflight
  when: sf_has_api_address
