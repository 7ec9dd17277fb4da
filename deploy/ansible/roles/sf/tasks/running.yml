---
# The restart handler stores a digest of the wheel, configuration and unit. Comparing it here catches a restart that
# an interrupted run missed.

- name: Read the digests of the installed files
  ansible.builtin.stat:
    path: "{{ item }}"
    checksum_algorithm: sha256
    get_mime: false
    get_attributes: false
  loop:
    - /etc/sf/config
    - "/etc/systemd/system/{{ sf_unit }}.service"
    - "/etc/systemd/system/{{ sf_unit }}.service.d/10-paths.conf"
  register: sf_installed

- name: Read the digest of the last restart
  ansible.builtin.command:
    argv: [cat, "/etc/sf/deployed/{{ sf_unit }}"]
  register: sf_stamp
  changed_when: false
  failed_when: false
  check_mode: false

- name: Compute the expected digest
  ansible.builtin.set_fact:
    sf_digests: "{{ sf_digests | default({}) | combine({sf_unit: sf_digest}) }}"
  vars:
    sf_digest: >-
      {{ ([sf_wheel.stat.checksum] + sf_installed.results | map(attribute='stat') | map(attribute='checksum') | list)
      | join(' ') | hash('sha256') }}

- name: Request a restart
  ansible.builtin.debug:
    msg: "{{ sf_unit }} will be restarted"
  changed_when: true
  when: sf_config is changed or sf_stamp.stdout != sf_digests[sf_unit]
  notify: "Restart {{ sf_unit }}"

- name: Start the daemon
  ansible.builtin.systemd_service:
    name: "{{ sf_unit }}.service"
    state: started
  timeout: 180
  when: sf_config is not changed and sf_stamp.stdout == sf_digests[sf_unit]
