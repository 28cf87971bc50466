# Makes a dkc cluster match its description. dkc reaches the hosts itself, so the play runs on the machine that
# holds the inventory.
#
#   ansible-playbook cluster.yml -e description=cluster.yaml
#   ansible-playbook cluster.yml -e description=cluster.yaml --check
- name: Make a dkc cluster match its description
  hosts: localhost
  connection: local
  gather_facts: false
  # dkc must not guess a target or a short form.
  environment:
    DKC_STRICT: "1"
  tasks:
    - name: Apply the description
      ansible.builtin.command:
        argv:
          - dkc
          - apply
          - "{{ description }}"
          - --output=json
          - "{{ '--dry-run' if ansible_check_mode else '--yes' }}"
      # dkc has its own dry run, so the task also runs in check mode.
      check_mode: false
      register: applied
      changed_when: applied.rc == 0 and true in (applied.stderr_lines | last | from_json).values()

    - name: Require a healthy cluster
      ansible.builtin.command:
        argv: [dkc, status, cluster, --quiet]
      changed_when: false
