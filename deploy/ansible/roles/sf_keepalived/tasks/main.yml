---
- name: Install keepalived
  ansible.builtin.import_role:
    name: sf_defaults
    tasks_from: packages
  vars:
    sf_packages: [curl, keepalived]

- name: Configure keepalived
  ansible.builtin.template:
    src: "{{ item | basename }}.j2"
    dest: "{{ item }}"
    owner: root
    group: root
    mode: "0644"
  loop:
    - "{{ sf_keepalived_file }}"
    - /etc/systemd/system/{{ sf_keepalived_unit }}

- name: Restart keepalived
  ansible.builtin.command:
    argv: [bash, -s, "{{ sf_keepalived_unit }}", "{{ sf_keepalived_file }}"]
    stdin: "{{ lookup('ansible.builtin.file', 'restart.sh') }}"
  register: sf_keepalived_restarted
  changed_when: sf_keepalived_restarted.stdout != ''

- name: Check that the API answers at sf_api_address
  ansible.builtin.command: >-
    {{ sf_keepalived_probe }} {{ '--cacert ' ~ sf_api_ca_file | quote if sf_api_tls | bool else '--insecure' }}
    {{ sf_api_scheme }}://{{ sf_api_address | sf_url_host }}:{{ sf_api_port | default(13000) | int }}/readyz
  register: sf_keepalived_answer
  changed_when: false
  until: sf_keepalived_answer is not failed
  retries: "{{ sf_health_seconds | int // 5 }}"
  delay: 2
