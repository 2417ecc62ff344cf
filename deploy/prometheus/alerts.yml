# Alerts for peers of gossipd. In prometheus.yml:
#
#     rule_files: [alerts.yml]
#     scrape_configs:
#       - job_name: gossipd
#         authorization: { credentials_file: read.token }   # DATA_DIR/read.token of the peer
#         static_configs: [{ targets: ["127.0.0.1:7401"] }] # its control.tcp
groups:
  - name: gossipd
    rules:
      - alert: GossipdNoRound
        # After a restart, the time counts from its beginning.
        expr: >-
          gossipd_training_expected == 1 and time() - (gossipd_last_round_timestamp_seconds or
          (0 * gossipd_training_expected + on (job, instance) group_left process_start_time_seconds)) > 1800
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has finished no round for 30 minutes"
          description: "`gossipctl status` at this peer says what it waits for. Jobs with longer rounds need a longer limit."
      - alert: GossipdNoNeighbours
        expr: gossipd_neighbours == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no neighbours"
          description: "It reaches no other member. `gossipctl doctor` at this peer says why."
      - alert: GossipdTrainsAlone
        expr: gossipd_alone_rounds >= 5 and gossipd_training == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} averages no other model"
          description: "The last {{ $value }} rounds had no other model. `gossipctl status` at this peer says why."
      - alert: GossipdCertificateExpires
        # Issuers renew certificates long before.
        expr: gossipd_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "No issuer has renewed it. Start one, or join again with a new ticket (`gossipctl invite`)."
      - alert: GossipdDiskFull
        expr: gossipd_free_disk_bytes < 2e9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          description: "Checkpoints need space. `gossipctl model list` and `model delete` free some."
      - alert: GossipdDown
        expr: up{job="gossipd"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Start gossipd there; it continues from its last checkpoint."
