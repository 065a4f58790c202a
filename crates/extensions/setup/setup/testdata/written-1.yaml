# What the files here were written for. Edit cluster.yaml, and not this file.
format: 1
hosts: [a=10.0.0.1, b=10.0.0.2, c=10.0.0.3]
users: [app]
backup-to: "/mnt/backups/prod"
mode: raft
shared-hosts: [kv.example]
certificates: 1
days: 365
backup-key: 1
authorities: [1]
token: "T"
in-place: false
retired-hosts: []
retired-users: []
