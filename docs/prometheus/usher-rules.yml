# UsherWarning covers everything that usher status warns of. The other rules add what it cannot show.
groups:
  - name: usher
    rules:
      - alert: UsherWarning
        expr: max by (job, code, severity, object) (usher_warning) == 1
        for: 30s
        annotations:
          summary: "usher warns of {{ $labels.code }} {{ $labels.object }}; see usher warning list"
      - alert: UsherNoCentralNode
        # If no node responds when Prometheus starts, it discovers none.
        expr: (count by (job) (up{job=~"usher.*"}) unless sum by (job) (usher_raft_quorum) > 0) or absent(up{job=~"usher.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No reachable node is in contact with a central node"
          runbook: docs/operate/runbook.md#there-is-no-central-node
      - alert: UsherScrapeFails
        expr: up{job=~"usher.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down, or the token or CA file is out of date"
          runbook: docs/operate/runbook.md#a-node-is-missing
      - alert: UsherEngineDoesNotRespond
        expr: usher_door_circuit_open == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Engine {{ $labels.engine }} at {{ $labels.instance }} does not respond"
          runbook: docs/operate/runbook.md#an-engine-does-not-respond
      - alert: UsherLibraryFilesLost
        expr: min by (job, library) (usher_library_missing_files) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Every replica of {{ $labels.library }} lacks files"
          runbook: docs/operate/runbook.md#library-files-are-lost
      - alert: UsherCentralNodeChanges
        expr: max by (job) (increase(usher_raft_leadership_changes_total[10m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "The central node changes frequently"
          runbook: docs/operate/runbook.md#the-central-node-changes-frequently
      - alert: UsherScheduleUnreadable
        expr: max by (job) (usher_scheduler_broken_tasks) > 0
        labels: {severity: warning}
        annotations:
          summary: "The schedule of a task cannot be read"
          runbook: docs/operate/runbook.md#a-schedule-cannot-be-read
      - alert: UsherCertificateNotRenewed
        expr: usher_agent_certificate_end_timestamp_seconds - time() < 4 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The node certificate of {{ $labels.instance }} expires within four days"
          runbook: docs/operate/runbook.md#a-certificate-is-not-renewed
