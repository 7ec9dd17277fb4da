---
# Each wheel gets a virtual environment of its own, named by its digest, and /opt/sf/venv points to the one in use:
# running daemons keep their files until they are restarted, an interrupted installation is never in use, and going
# back to an earlier wheel takes a second.

- name: Copy the wheel
  ansible.builtin.copy:
    src: "{{ sf_fleet_wheel | realpath }}"
    dest: "/opt/sf/wheels/{{ sf_fleet_wheel | basename }}"
    owner: root
    group: root
    mode: "0644"

# On the controller, because --check does not copy the wheel.
- name: Read the wheel's digest
  ansible.builtin.stat:
    path: "{{ sf_fleet_wheel | realpath }}"
    checksum_algorithm: sha256
  delegate_to: localhost
  become: false
  register: sf_wheel

- name: Make the wheel's virtual environment
  ansible.builtin.command:
    argv: [python3, -m, venv, "{{ sf_venv }}"]
    creates: "{{ sf_venv }}/installed"
  vars: &venv
    sf_venv: "/opt/sf/venvs/{{ sf_wheel.stat.checksum[:16] }}"

- name: Install the wheel and its dependencies
  ansible.builtin.command:
    argv: "{{ sf_pip_install + sf_sources + ['/opt/sf/wheels/' ~ sf_fleet_wheel | basename] }}"
    creates: "{{ sf_venv }}/installed"
  vars:
    sf_venv: "/opt/sf/venvs/{{ sf_wheel.stat.checksum[:16] }}"
    sf_pip_install: ["{{ sf_venv }}/bin/pip", install, --no-input, --disable-pip-version-check]
    sf_sources: "{{ ['--no-index', '--find-links', sf_fleet_find_links] if sf_fleet_find_links else [] }}"

- name: Note that the installation is complete
  ansible.builtin.copy:
    content: "{{ sf_wheel.stat.checksum }}\n"
    dest: "{{ sf_venv }}/installed"
    owner: root
    group: root
    mode: "0644"
  vars: *venv

- name: Use this wheel from now on
  ansible.builtin.file:
    src: "venvs/{{ sf_wheel.stat.checksum[:16] }}"
    dest: /opt/sf/venv
    state: link
    follow: false
    # With --check the target does not exist yet.
    force: "{{ ansible_check_mode }}"
