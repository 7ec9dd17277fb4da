---
# Every password of MariaDB and Redis is derived from one seed, which stays on the controller.
# The servers also accept the passwords of accounts.seed.old while that file exists.

- name: Derive the passwords
  when: sf_accounts_wanted
  block:
    # A new seed would lock the running daemons out.
    - name: Stop if the servers use a seed that is missing  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.shell: |
        [ -e /etc/mysql/fleet-backup.cnf ] || [ -e /etc/redis/admin.password ] || exit 0
        echo {{ sf_accounts_seed_file | quote }} is missing. Restore it, or see docs/operator/database.md. >&2
        exit 1
      loop: "{{ groups.get('mariadb', []) | union(groups.get('redis', [])) }}"
      delegate_to: "{{ item }}"
      when: sf_accounts_files | select('file') | length == 0
      changed_when: false
      check_mode: false
      run_once: true

    - name: Create or rotate the seed  # noqa: run-once[task] - the plays use the linear strategy
      ansible.builtin.shell: |
        set -eu
        umask 077
        mkdir -p {{ sf_secrets_dir | quote }}
        seed={{ sf_accounts_seed_file | quote }}
        case {{ sf_accounts_rotation | quote }} in
          begin) [ -e "$seed.old" ] || mv "$seed" "$seed.old" ;;
          finish) rm -f "$seed.old" ;;
        esac
        if [ ! -e "$seed" ]; then
          openssl rand -hex 32 > "$seed.new"
          mv "$seed.new" "$seed"
        fi
      when: sf_accounts_rotation != '' or sf_accounts_seed_file is not file
      changed_when: true
      run_once: true
      delegate_to: localhost
      vars:
        ansible_become: false

    - name: Read the seeds and build the URLs
      ansible.builtin.set_fact:
        sf_accounts_seeds: "{{ sf_accounts_on_disk }}"
        sf_accounts_database_urls: "{{ sf_accounts_urls.database }}"
        sf_accounts_redis_urls: "{{ sf_accounts_urls.redis }}"
      vars:
        # --check creates no seed.
        sf_accounts_on_disk: >-
          {{ query('ansible.builtin.file', *sf_accounts_files | select('file')) + ([] if sf_accounts_seed_file is file
          or not ansible_check_mode else ['check-mode']) }}
        sf_accounts_urls: "{{ lookup('ansible.builtin.template', 'urls.yml.j2') | from_yaml }}"
      no_log: true
