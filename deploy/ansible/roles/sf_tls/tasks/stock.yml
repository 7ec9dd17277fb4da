---
- name: Request the successors that the stock lacks
  ansible.builtin.command:
    argv:
      - /usr/local/sbin/sf-certificates
      - request
      - "{{ sf_tls_target.folder }}"
      - "{{ now().timestamp() | int | string }}"
      - "{{ sf_tls_seconds | string }}"
      - "{{ (sf_tls_stock_days | float * 86400) | int | string }}"
  register: sf_tls_stock_requests
  changed_when: sf_tls_stock_requests.stdout != ''

- name: Top the stock up
  when: sf_tls_stock_requests.stdout != ''
  block:
    - name: Sign the successors on the controller
      ansible.builtin.command:
        argv: "{{ ['sh', role_path ~ '/files/authority.sh', sf_tls_authority, 'successors'] + sf_tls_signing }}"
        stdin: "{{ sf_tls_stock_requests.stdout }}"
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      register: sf_tls_successors
      changed_when: true

    - name: Store the successors
      ansible.builtin.command:
        argv: [/usr/local/sbin/sf-certificates, add, "{{ sf_tls_target.folder }}"]
        stdin: "{{ sf_tls_successors.stdout }}"
      changed_when: true
