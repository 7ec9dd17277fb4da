---
- name: Schedule the backups
  when: not sf_has_sqlite
  block:
    - name: Install MariaDB's client
      ansible.builtin.import_role:
        name: sf_defaults
        tasks_from: packages
      vars:
        sf_packages: "{{ sf_backup_packages }}"

    - name: Install the service and the timer of the backup
      ansible.builtin.template:
        src: "{{ item }}.j2"
        dest: /etc/systemd/system/{{ item }}
        owner: root
        group: root
        mode: "0644"
      loop: [sf-backup.service, sf-backup.timer]
      register: sf_backup_units

    - name: Take a backup daily
      ansible.builtin.systemd:
        name: sf-backup.timer
        enabled: true
        state: started
        daemon_reload: "{{ sf_backup_units is changed }}"
      when: not (ansible_check_mode and sf_backup_units is changed)  # then the unit may not exist yet

    # Otherwise the alert would fire for an upgraded fleet until midnight.
    - name: Begin the first backup
      ansible.builtin.systemd:
        name: sf-backup.service
        state: started
        no_block: true
      when: sf_backup_units.results | last is changed and not ansible_check_mode

    - name: Set up the off-site copy
      ansible.builtin.include_role:
        name: sf_offsite
      when: >-
        sf_offsite_repository | default('') != '' or '/etc/sf/secrets/offsite' in sf_found.stdout_lines | default([])
