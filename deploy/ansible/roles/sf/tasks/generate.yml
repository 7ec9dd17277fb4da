---
- name: Derive the passwords
  ansible.builtin.import_role:
    name: sf_accounts

- name: Generate the secret that signs tokens, and the token of the metrics
  ansible.builtin.shell: |
    set -eu
    umask 077
    file={{ item.file | quote }}
    mkdir -p "${file%/*}"
    openssl rand -hex 32 > "$file.new"
    mv "$file.new" "$file"
  loop:
    - {file: "{{ sf_auth_secret_file }}", is_given: "{{ sf_auth_secret is defined }}"}
    - {file: "{{ sf_metrics_token_file }}", is_given: "{{ sf_metrics_token is defined }}"}
  when:
    - inventory_hostname == sf_control_host and not item.is_given
    - sf_rotating is defined or item.file is not file
  register: sf_generated
  changed_when: true
  delegate_to: localhost
  vars:
    ansible_become: false

- name: Say that the metrics of an installed fleet have a new token
  ansible.builtin.debug:
    msg: If Prometheus scrapes this fleet, give it {{ sf_metrics_token_file }}; see docs/operator/monitoring.md
  when: sf_generated.results[-1] is changed and '/etc/sf/config' in sf_found.stdout_lines | default([])
