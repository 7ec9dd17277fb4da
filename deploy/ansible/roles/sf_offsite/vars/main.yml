---
sf_offsite_password_file: "{{ sf_secrets_dir | expanduser | realpath }}/restic.password"
sf_offsite_own_variables:
  RESTIC_REPOSITORY: "{{ sf_offsite_repository }}"
  RESTIC_PASSWORD: "{{ sf_offsite_password }}"
  OFFSITE_RESTIC_OPTIONS: "{{ sf_offsite_options | map('to_json', ensure_ascii=false) | join(' ') }}"
  OFFSITE_KEEP_DAILY: "{{ sf_offsite_keep_daily }}"
  OFFSITE_KEEP_WEEKLY: "{{ sf_offsite_keep_weekly }}"
  OFFSITE_KEEP_MONTHLY: "{{ sf_offsite_keep_monthly }}"
sf_offsite_variables: "{{ sf_offsite_environment | combine(sf_offsite_own_variables) }}"

# While a control host has this folder, it makes no set. On the first one, a file named after a set says that its ledger
# is loaded, and has the value that AUTO_EVACUATE had there, if it was set.
sf_rebuild_folder: /etc/sf/rebuilding
sf_rebuild_loaded_file: "{{ sf_rebuild_folder }}/{{ sf_rebuild_chosen.name }}"
sf_rebuild_chosen: "{{ hostvars[groups.control[0]].sf_rebuild_found.stdout | from_json }}"
sf_rebuild_archive: /opt/sf/restore.zip
