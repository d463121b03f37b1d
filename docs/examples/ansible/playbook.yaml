# Turns the Debian machines of the inventory into a cluster that runs apps. See docs/reference/install.md#ansible.
- name: Install usher
  hosts: usher
  become: true
  gather_facts: false
  tasks:
    - name: Copy the package
      ansible.builtin.copy: {src: "{{ usher_package }}", dest: /var/cache/usher.deb, mode: "0644"}
    - name: Install the package
      ansible.builtin.apt: {deb: /var/cache/usher.deb}
    - name: Check whether the machine is a node
      ansible.builtin.stat: {path: /var/lib/usher/node.crt}
      register: identity
    - name: Start the agent of a node
      ansible.builtin.systemd: {name: usher, state: started, enabled: true}
      when: identity.stat.exists

- name: Form and configure the cluster
  hosts: usher
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    nodes: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('identity.stat.exists') | map(attribute='inventory_hostname') }}"
    member: "{{ (nodes + ansible_play_hosts) | first }}" # runs the commands for the whole cluster
    node_flags: "--start --name {{ inventory_hostname }} {{ '--advertise ' ~ usher_advertise if usher_advertise is defined else '' }}"
    unsaved: /root/usher-ansible.json # holds the secrets until this computer has them, in case the run is interrupted
    # A reinstalled machine can replace the node of its name, but never one that is running.
    lost: "{{ (hostvars[member].listed.stdout | from_json)['items'] | selectattr('status', 'in', ['failed', 'left']) | map(attribute='name') }}"
    # A machine without its data disk looks like a reinstalled one, so it must be named.
    replaceable: "{{ [replace_nodes | default('')] | flatten | join(',') | split(',') | map('trim') }}"
    left_out: "{{ not identity.stat.exists and inventory_hostname in lost | difference(replaceable) }}"
  tasks:
    - name: Create the cluster
      when: not nodes and inventory_hostname == member
      block:
        - name: Check that no other machine can have a cluster
          ansible.builtin.assert:
            that: groups.usher | difference(ansible_play_hosts) == []
            fail_msg: The cluster may be on {{ groups.usher | difference(ansible_play_hosts) | join(', ') }},
              which this run did not reach. Start these machines, and run the playbook without --limit.
        - name: Check that this inventory has had no cluster
          ansible.builtin.assert:
            that: usher_secrets | expanduser is not exists
            fail_msg: No machine is a node, but {{ usher_secrets }} has the secrets of a cluster.
              Add one of its nodes to the inventory, or restore its backup. To create a new cluster, move that file away.
        - name: Create the first node
          ansible.builtin.shell: umask 077 && usher init {{ node_flags }} --output json > {{ unsaved }}

    - name: Move the secrets to this computer
      when: inventory_hostname == member
      block:
        - name: Look for the secrets
          ansible.builtin.stat: {path: "{{ unsaved }}"}
          register: secrets_file
        - name: Read the secrets
          ansible.builtin.slurp: {src: "{{ unsaved }}"}
          register: secrets
          when: secrets_file.stat.exists
          no_log: true
        - name: Save the secrets
          ansible.builtin.copy:
            content: "{{ secrets.content | b64decode }}"
            dest: "{{ usher_secrets | expanduser }}"
            mode: "0600"
            backup: true
          delegate_to: localhost
          become: false
          when: secrets_file.stat.exists
          no_log: true
        - name: Delete the secrets from the node
          ansible.builtin.file: {path: "{{ unsaved }}", state: absent}

    - name: Wait for a quorum, and list the nodes
      ansible.builtin.shell: /usr/share/usher/provision.sh wait 1 && usher node list --output json
      register: listed
      until: listed.rc != 0 or 'unknown' not in (listed.stdout | from_json)['items'] | map(attribute='status') # just after a start
      retries: 12
      when: inventory_hostname == member
      changed_when: false
      check_mode: false

    - name: Join the cluster
      when: not identity.stat.exists and inventory_hostname != member and not left_out | bool
      block:
        - name: Create a join token
          ansible.builtin.command: usher join-token create --uses 1 --ttl 1h --output json
            {{ '--replace ' ~ inventory_hostname if inventory_hostname in lost else '' }}
          delegate_to: "{{ member }}"
          register: token
          no_log: true
          failed_when: false # no_log would hide the error, and a rescue section would run on all machines from ansible-core 2.17 on
        - name: Check that the token was created
          ansible.builtin.fail: {msg: "{{ token.stderr | default(token.msg, true) }}"}
          when: token.rc | default(1) != 0
        - name: Show what the replacement loses
          ansible.builtin.debug: {msg: "{{ token.stderr_lines }}"}
          when: token.stderr != ''
        - name: Join with the token
          ansible.builtin.command:
            cmd: usher join {{ node_flags }} --join-token-file - {{ (token.stdout | from_json).contacts | join(' ') }}
            stdin: "{{ (token.stdout | from_json).token }}"
          register: joined
          throttle: 1
          no_log: true
          failed_when: false
        - name: Check that the machine has joined
          ansible.builtin.fail: {msg: "{{ joined.stderr | default(joined.msg, true) }}"} # usher's errors contain no secret
          when: joined.rc | default(1) != 0

    - name: Apply cluster.yaml
      ansible.builtin.command:
        cmd: usher cluster apply - --yes --output json {{ cluster_apply_flags | default('') }}
          {{ '--dry-run' if ansible_check_mode else '' }}
        stdin: "{{ lookup('file', 'cluster.yaml') }}"
      register: applied
      when: inventory_hostname == member
      changed_when: applied.rc == 0 and (applied.stdout | from_json).changes | length > 0
      check_mode: false
    - name: Show the difference
      ansible.builtin.debug: # With --dry-run, usher prints only JSON.
        msg: "{{ (applied.stdout | from_json) if ansible_check_mode else applied.stderr_lines }}"
      when: applied is changed

    # This comes after cluster.yaml, because usher sets aside the apps of an earlier cluster only if the library for apps exists.
    - name: Turn on the engine for apps
      ansible.builtin.shell: systemctl is-active usher-apps; usher service start --apps
      when: run_apps | default(true) | bool and not left_out | bool
      register: started
      changed_when: started.stdout_lines[0] != 'active' or 'updated' in started.stderr

    # This comes last, because a failure ends the run for all machines.
    - name: Report a machine that lacks its node's data
      ansible.builtin.fail:
        msg: The cluster has a node {{ inventory_hostname }}, but this machine has no /var/lib/usher/node.crt.
          If its disk is not mounted, mount it, and run the playbook again. If its data is lost, add
          -e replace_nodes={{ inventory_hostname }}, which signs all users out, and gives up the files that only this node had.
      when: left_out | bool
