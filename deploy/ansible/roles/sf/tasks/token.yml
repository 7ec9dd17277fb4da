---
- name: Give the node a valid token
  when: sf_node_daemons | length > 0 and sf_manage_services | bool and not ansible_check_mode
  block:
    - name: Try the node's token
      ansible.builtin.command:
        argv: "{{ ['python3', '-', sf_node_name, sf_node_token_file, sf_api_url, sf_api_ca_file] }}"
        stdin: "{{ lookup('ansible.builtin.file', 'try_token.py') }}"
      register: sf_tried
      changed_when: false

    # This revokes the old token. The daemons retry until the file has the new one.
    - name: Create a token
      ansible.builtin.command:
        argv: "{{ sf_fleet + ['--json', 'node', 'token', sf_node_name] }}"
      delegate_to: "{{ sf_control_host }}"
      register: sf_token
      when: sf_rotating is defined or sf_tried.stdout != 'valid'
      changed_when: true
      no_log: true

    - name: Write the token
      ansible.builtin.copy:
        content: "{{ (sf_token.stdout | from_json).token }}\n"
        dest: "{{ sf_node_token_file }}"
        owner: root
        group: sf
        mode: "0640"
      when: sf_token is not skipped
      diff: false
      no_log: true
