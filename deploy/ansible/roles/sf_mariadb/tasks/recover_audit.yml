---
# These commands exit with 1 if they have findings, such as a node that is off. The operator judges those.
- name: Verify the ledger, and audit the domains
  ansible.builtin.command:
    argv: "{{ sf_fleet + ['ctl', item] }}"
  loop: [verify-ledger, audit-domains]
  register: sf_galera_audit
  changed_when: false
  failed_when: sf_galera_audit.rc not in [0, 1] or sf_galera_audit.stdout == ''
  # The daemons need a moment to find the database.
  until: sf_galera_audit is not failed
  retries: 24
  delay: 5

- name: Show the audit, and what remains to do
  ansible.builtin.debug:
    msg: |
      {% for result in sf_galera_audit.results %}
      fleet ctl {{ result.item }}:
      {{ (result.stdout_lines + result.stderr_lines) | join('
      ') }}

      {% endfor %}
      What remains to do on {{ inventory_hostname }}, after `. /etc/sf/admin.sh`; see docs/operator/galera.md:
      - If the audit lists differences, run `fleet ctl rebuild-ledger --dry-run`, and then without that option.
      - Check the latest changes to keys, namespaces, claims, settings and nodes. The audit cannot see those.
      - Replace the lost hosts, and run site.yml. Their passwords stay valid until you run rotate-secrets.yml.
