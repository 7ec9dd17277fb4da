---
# With `async`, dpkg outlives an interrupted run. The next run waits for its lock.
- name: Run dpkg and apt without questions
  environment:
    DEBIAN_FRONTEND: noninteractive
    APT_LISTCHANGES_FRONTEND: none
    NEEDRESTART_SUSPEND: "1"
    UCF_FORCE_CONFFOLD: "1"
    LC_ALL: C.UTF-8
  block:
    # This command cannot wait for a lock, and only its message tells of one.
    - name: Finish an interrupted upgrade
      ansible.builtin.command: dpkg --force-confdef --force-confold --configure --pending
      async: "{{ sf_patch_upgrade_seconds | int }}"
      poll: 1
      register: sf_patch_configured
      changed_when: sf_patch_configured.stdout | default('') != ''
      until: sf_patch_configured.stderr | default('') is not search('locked by')
      retries: "{{ sf_patch_lock_seconds | int // 5 }}"
      delay: 4

    # The lists of the survey can be hours old, and name files that the mirror has dropped.
    - name: Look for upgrades again
      ansible.builtin.import_tasks: lists.yml

    - name: Install the upgrades
      ansible.builtin.command:
        argv: "{{ sf_patch_apt + sf_patch_apt_options + [sf_patch_upgrade] }}"
      vars:
        sf_patch_apt_options:
          - --option=DPkg::Lock::Timeout={{ sf_patch_lock_seconds | int }}
          - --option=DPkg::Options::=--force-confdef
          - --option=DPkg::Options::=--force-confold
      async: "{{ sf_patch_upgrade_seconds | int }}"
      poll: 2
      register: sf_patch_upgraded
      changed_when: sf_patch_upgraded.stdout | default('') is search('Setting up |Removing ')
