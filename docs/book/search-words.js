// What search.js knows about words and pages. Words are stemmed, so one form of each is enough.
/** @type {any} */ (globalThis).searchWords = {
  // They count only within a phrase.
  ignored: `
    a about am an and any anyone are as at be been being best but by can could did do does doing for from had has have how i if in into is
    it its me my need of on or our please possible question s should so some still such t than that the their them then there these they
    this those to us want was way we were what when where whether which while why will with would you your
  `,

  // They are in many questions whatever the subject, or in the frame of a pasted log line.
  weak: `
    etcd etcdctl etcdserver quorate ctl error err rpc code desc msg ts caller use using work support example get make mean issue problem not
    no cannot after between only via keep command right correct properly happen goes usage recommended practice often take another specific
    given actually really always just
  `,

  // In place of the stemmer's, which would confuse these with other words, such as "contains". Readers say "node" for a member.
  stems: { container: "container", windows: "windows", operator: "operator", locality: "locality", node: "member" },

  // Each line is `what readers type > what the manual says`, or a list of equals.
  synonyms: `
    server, instance, machine, host, peer, replica > member
    master, primary > leader
    slave, secondary > follower
    1, one, single
    standalone, single node
    2, two
    3, three
    4, four
    5, five
    7, seven
    quorum, majority
    ha, high availability, fault tolerance, failure tolerance, cluster size, minimum nodes, even number > tolerate, survive, how many nodes
    failover, fail over
    down, dead, die, crash, offline, broken, unavailable > down, fail, lost, crash
    outage, power loss, power off, power cut, power failure, reboot > power failure, power cut, restart
    datacenter, data center, dc, multi region, cross region, wan, geo, availability zone > data centre
    isolated, disconnected, split brain > cut off, partition
    switch, transfer, choose, force, specify > change, move
    join, expand, grow cluster, scale up, scale out > add member, join
    readd, re add, rejoin, add back > rejoin, add removed member back
    decommission, scale down, downsize > remove member, shrink
    non voting, observer > learner

    delete, del, remove, rm, erase, drop
    wipe, clear, clean, cleanup, purge, flush, truncate, empty, reset > wipe, reset, delete, remove
    create, make, generate, new, add > create, generate, add, make
    set, write, insert, save, store > put, write, set
    read, fetch, retrieve, query, obtain, lookup > get, read
    view, show, see, display, print, browse, inspect, know, find, check, determine, tell > list, show, get, see, check
    modify, update, edit, change, overwrite, alter > change, update
    folder, dir, directory, subdirectory, children, subkey, tree, hierarchy, recursive, namespace > directory, prefix
    regex, regexp, fuzzy, glob, wildcard, substring, match, like, filter > pattern, wildcard, filter
    multiple, several, multi, batch, bulk, multikey
    txn, transaction, transactional, atomic, stm
    cas, test and set, optimistic, conditional > compare and swap
    setnx, if not exists, unique > put if absent
    paginate, pagination, paging, offset, iterate > paging, page
    order, sort, sorted
    latest, newest, last, current
    old, previous, prev, earlier, past, historical > previous, old, history
    rev, revision, index > revision
    timestamp, modified time, creation time > time, when
    dump, export
    binary, blob, image > file, bytes
    multiline, line break, escape > newline, special characters
    garbled, unreadable, gibberish, protobuf, decode > unreadable, decode
    undelete, accidentally, mistake, rollback, revert > undo, mistake, roll back
    ttl, time to live, expire, expiry, expiration, ephemeral, temporary > ttl, expire, lease
    keepalive, keep alive, renew, refresh, extend, prolong
    watcher, subscribe, notify, notification, callback, trigger, pubsub > watch, event
    miss, lose, lost, gone, disappear, vanish
    mutex, semaphore, lock
    unlock, release
    campaign, elect > election
    stale, outdated, consistency, consistent, quorum read > linearizable, serializable, stale

    golang, clientv3 > go
    jetcd, spring, kotlin > java
    nodejs, javascript, typescript > node js
    csharp, dotnet, php, ruby, cpp, perl, lua, erlang > other languages
    sdk, driver, binding, library > client libraries
    rest, restful, http api, curl, postman, grpc gateway > json gateway, curl, rest
    gui, ui, dashboard, web interface, etcdkeeper > console, ui, dashboard
    cli, command line, shell > command line, ctl
    lb, haproxy, nginx, envoy, vip, load balancing, round robin, balance > load balancer
    thread safe, goroutine, concurrent, pool, reuse, singleton > share, threads
    hang, block, stuck, freeze, forever > hang, wait
    deadline, timeout, time out
    remote, remotely, external, outside, public, expose, another machine, other host > remote host, another machine, other machines
    ip, address, url, hostname, endpoint > address, url
    bind, listen
    dns, srv, domain

    ssl, https, tls, mtls, secure > tls, https
    cert, certificate, crt, pem, x509 > certificate
    openssl, cfssl > certificate, ca, pki
    renew, rotate, reload
    auth, authentication, authenticate, login, log in, credentials
    authorization, acl, rbac, access control, privilege, permission, rights, restrict > permission, rbac, role
    admin, administrator, superuser > root
    account, username > user
    passwd, pwd > password
    forgot, forget > lost, forgot
    readonly, read only
    enable, turn on, activate
    disable, turn off, deactivate, skip, ignore, bypass

    db, database, storage, backend, boltdb > database, data
    size, big, large, huge, length
    max, maximum, limit, upper bound, capacity
    increase, raise, enlarge, grow, bigger, exceed
    reduce, shrink, decrease, reclaim, free > reduce, compact, defragment, shrink
    defrag, defragment, defragmentation
    ram, oom, rss, memory leak, out of memory > memory
    hardware, requirements, spec, ssd, iops, resources > sizing, disk
    slow, latency, lag, sluggish, high cpu > slow, latency
    qps, tps, throughput, speed, benchmark, performance, fast
    persist, durable, durability, persistent
    path, location, located, stored
    corrupt, damage, broken
    different, inconsistent, inconsistency, out of sync, diverge, mismatch > differ, mismatch
    backup, back up, snapshot
    restore, recover, recovery, disaster
    automatic, auto, periodic, schedule, cron, regular
    replicate, replication, mirror, sync, synchronize > mirror, copy, sync
    downgrade, rollback > roll back
    migrate, migration, move

    setup, set up, deploy, bootstrap, initialize, install > set up, bootstrap, install
    launch, boot, startup, run > start, run
    shutdown, shut down, kill, terminate, graceful > stop
    config, conf, configure, configuration, settings
    option, parameter, argument, arg, flag
    env, environment
    yml, yaml
    daemon, background, systemctl, unit file, systemd > systemd, service
    docker, podman, container
    k8s, kube, kubectl, apiserver, k3s, pod > kubernetes, pod
    ubuntu, centos, rhel, apt, yum, rpm > debian, package, platform
    mac, osx, darwin, brew > macos
    arm64, aarch64, armv7, raspberry, raspbian, pi, 32 bit > arm
    os, operating system, architecture > platform
    download, prebuilt, compile > build, install
    verbose, verbosity, logging, debug > log level, debug
    monitor, stats, statistics, metrics, prometheus, grafana
    status, health, healthy, healthcheck, alive, liveness
    what is etcd, used for, purpose, suitable > use cases
    getting started, beginner, hello world > quick start, tutorial
    vs, versus, comparison > compared with, difference
  `,

  // Other headings for a section, by its page and anchor. Each says what a reader wants, or sees, who does not know the manual's term.
  headings: `
    book/README#the-quorate-book: architecture; how replication works; is all data on every node; when a write is acknowledged
    book/start#quick-start: try it locally; local test cluster on one machine
    book/start#use-etcdctl-to-put-and-get-a-key: write and read a value; basic commands
    book/start#watch-for-changes: listen for key changes; watch from a revision; order of watch events
    book/start#let-a-key-expire-with-a-lease-ttl: put a key with a ttl; delete a key automatically after a time; list leases;
      keys attached to a lease; what a lease is; ephemeral keys; grant a lease
    book/start#see-the-cluster-and-which-node-is-the-leader: list members; find the current leader; endpoint status
    book/start#compared-with-etcd-and-tikv: ready for production; difference from etcd
    book/tutorial#revision-mod-revision-and-version: difference of revision and version; get an old value of a key at a revision;
      previous version of a key; revision keeps increasing; metadata of a key; modified index
    book/tutorial#compare-and-swap-cas-and-atomic-increment: transaction syntax; if then else in a transaction; distributed counter;
      sequence or unique id; update only if unchanged; concurrent writes to the same key; transaction always fails; compare and delete;
      conditional put; decrement
    book/tutorial#put-if-absent-create-a-key-only-if-it-does-not-exist: check in a transaction that a key exists; prevent overwriting a key;
      compare a nonexistent key
    book/tutorial#list-or-delete-all-keys-or-a-prefix-ls: delete a key; create or delete a directory; list keys without values;
      get keys by prefix; show everything that is stored; list children or one level; delete a range
    book/tutorial#count-the-number-of-keys: how many keys are stored; total keys
    book/tutorial#paging-pagination: limit the results of a range; get a large number of keys; next page
    book/tutorial#store-a-file-the-maximum-size-of-a-value: large values; put a value from a file or stdin; value size limit;
      store binary data; increase the request size
    book/tutorial#configuration-with-a-watch: watch in Go or Python; which revision to start a watch from;
      get and then watch without missing events
    book/tutorial#when-a-watch-disconnects-or-its-revision-is-compacted: resume a watch after a reconnect or restart; watch misses events;
      watch hangs when the server is down
    book/tutorial#a-lock-with-a-fencing-token: mutex and session in Go; lock holder crashes; two clients hold the same lock; lock expires;
      order and fairness of a lock; who holds the lock; two leaders after an election campaign; lock after a network failure
    book/applications#connect-from-a-remote-host-or-another-machine: cannot connect from outside; listens only on localhost
    book/applications#reads: linearizable or serializable; consistency guarantee; read after write; read without a quorum;
      are reads consistent on all nodes; quorum read
    book/applications#locks-and-elections: leader election for my application; distributed lock; campaign blocks;
      campaign, observe and resign; get the leader of an election; lock from a shell script
    book/applications#the-json-gateway: put, get, delete or watch with curl; HTTP API; get a prefix with curl; range end;
      lease or transaction with curl; watch over HTTP or a websocket
    book/applications#encode-keys-and-values-in-base64: JSON output is encoded
    book/applications#access-to-the-gateway: curl with user and password; token for the HTTP API; CORS in a browser
    book/questions#what-is-it-for-use-cases: use as a database, cache or message queue; compared with Redis, ZooKeeper or Consul
    book/questions#put-or-get-multiple-keys-at-once-batch: delete multiple keys; import many keys
    book/questions#print-only-the-value-or-check-that-a-key-exists: get returns nothing or an empty result; key not found
    book/questions#put-a-value-with-spaces-newlines-or-special-characters: store JSON, a list or a struct; data types; negative number;
      empty value; characters allowed in a key; unicode
    book/questions#search-keys-by-pattern-suffix-or-value: find a key by its value; range query between two keys
    book/questions#maximum-number-of-keys-and-size-of-a-key: key length limit; millions of keys
    book/questions#sort-keys-or-get-the-newest-key: reverse order; first or last key
    book/questions#update-rename-or-copy-a-key: move a key; append to a value; partial update
    book/questions#export-keys-to-a-file-or-mirror-them-to-another-cluster: export and import JSON; replicate between two clusters;
      move, copy or migrate data to another cluster; merge two clusters; make mirror
    book/questions#watch-a-prefix-see-the-previous-value-or-run-a-command: watch multiple keys, a range or a directory;
      notification when a key or lease expires; tell create from update events; value of a deleted key in a watch event; event types;
      tell expiry from deletion; execute a script on a change
    book/questions#cancel-a-watch-or-find-why-it-gets-no-events: stop or close a watch; watch receives nothing; watch not working;
      watch timeout
    book/questions#renew-a-lease-or-change-a-keys-ttl: update a value and keep its lease; remove the ttl or lease from a key;
      multiple leases on a key; revoke a lease; minimum ttl; key does not expire; lease after a restart; keepalive stops
    book/questions#get-the-remaining-ttl-of-a-key: find the lease of a key; lease id format
    book/questions#try-a-lock-with-a-timeout-or-release-it: lock hangs forever; lock without blocking; force unlock;
      lock a key against writes
    book/questions#separate-applications-namespaces-or-several-databases: share one cluster among applications
    book/questions#service-discovery-register-a-service: detect that a service is down
    book/questions#client-libraries-go-java-python-nodejs-and-rust: share or reuse a client connection; which client to use
    book/questions#set-a-client-timeout: client hangs; ping or check the connection; no error from a new client when the server is down
    book/questions#which-endpoints-do-clients-use-is-a-load-balancer-needed: connect to multiple endpoints; client failover;
      write to a follower; read from a follower; send requests to the leader; set the endpoints of etcdctl; one address for the cluster
    book/questions#how-many-nodes-do-i-need-and-how-many-can-fail: odd or even number of nodes; maximum number of members; what a quorum is;
      optimal cluster size; do more nodes improve performance
    book/questions#what-happens-when-the-leader-or-another-node-goes-down: one node is stopped; leader failure
    book/questions#network-partition-and-split-brain: two leaders; a node is cut off; CAP
    book/questions#run-a-single-node: start the server; two or multiple instances on the same machine
    book/questions#listen-urls-advertise-urls-and-ports: change the default port; peer URL and client URL; ports 2379 and 2380;
      host name or IP address; behind NAT; which ports to open; multiple network interfaces
    book/questions#where-is-the-data-stored-is-it-persistent: default data directory; data lost after a restart; delete WAL and snap files;
      too many WAL files; run in memory only; data directory on NFS
    book/questions#reset-a-cluster-wipe-all-data: reset the revision; destroy a cluster; start over
    book/questions#rename-a-member-or-move-it-to-a-new-machine: change or move the data directory; change a member's name
    book/questions#change-the-leader: make a node the leader; force an election; move leader
    book/questions#how-fast-is-it-reads-and-writes-per-second: puts are slow; improve write performance; run a benchmark or load test;
      check perf
    book/questions#tune-timeouts-for-a-slow-network-or-several-data-centres: frequent leader elections;
      heartbeat interval and election timeout; high network latency
    book/questions#is-data-encrypted-at-rest: store secrets; encrypt the data on disk
    book/questions#check-the-version: server version; client version
    book/ctl#the-command-line-client: etcdctl command not found; get etcdctl
    book/ctl#verbs: output format JSON or table; etcdctl commands and help; etcdctl environment variables
    book/ctl#logging-in: pass user and password to etcdctl
    book/ctl#endpoints-and-retries: retry a failed request
    book/proxy#the-grpc-proxy-and-the-gateway: when to use a proxy; proxy mode
    book/install#with-cargo: install etcdctl; build from source
    book/install#debian-package: install on Ubuntu or Debian; uninstall; location of the configuration file
    book/install#the-service: run as a systemd service; where the logs are
    book/install#container-image: persist the data of a container; docker image
    book/install#docker-and-docker-compose: cluster in Docker; cannot connect to a container; etcdctl in a container
    book/setup#sizing: hardware requirements; how much memory, CPU and disk; scale horizontally; disk type
    book/setup#production-checklist: best practices for production; secure a cluster
    book/running#start: start a cluster by hand; static cluster on several hosts
    book/running#the-initial-cluster-flags-new-or-existing: update initial cluster after adding a member;
      changed flags are ignored at a restart; initial cluster state
    book/running#stop-and-restart: restart the whole cluster; stop a node safely for maintenance
    book/running#configure: configuration file; environment variables; precedence of flags and file
    book/running#addresses: unix socket; IPv6; HTTP and HTTPS together
    book/running#settings-that-do-not-count: a setting has no effect
    book/running#change-settings-without-restarts: increase the quota or the database size limit; storage limit;
      reload the configuration at runtime
    book/kubernetes#install: deploy on Kubernetes with Helm; StatefulSet
    book/kubernetes#scale: change the number of pods
    book/kubernetes#troubleshoot: pod crashes in a loop; CrashLoopBackOff; pod cannot rejoin
    book/kubeadm#connect-with-etcdctl: access the etcd of Kubernetes; list Kubernetes keys; certificates for etcdctl under Kubernetes
    book/tls#tls-and-certificates: encrypt the traffic between client and server; encryption in transit; secure the communication
    book/tls#make-the-keys: generate self-signed certificates
    book/tls#start-the-members: enable TLS; set up TLS or HTTPS; require client certificates; client connects without a certificate;
      TLS between peers
    book/tls#connect-with-etcdctl-or-curl-over-https: skip certificate verification; client with TLS certificates;
      connect to a member with auto TLS or a self-signed certificate
    book/tls#use-your-own-ca: same certificate for all nodes; certificate requirements; peer and client certificates; auto TLS
    book/tls#issue-or-renew-a-certificate: certificate for a new member or client; validity of certificates
    book/tls#rotation-and-revocation: replace certificates without a restart or downtime; revoke a certificate
    book/tls#move-peers-from-http-to-https: enable TLS on an existing cluster
    book/authentication#set-up-users-roles-and-permissions-rbac: anyone can access the data; block unauthenticated access
    book/authentication#enable-authentication: create a user with a password; grant a role to a user; restrict a user to its keys;
      protect with a password; basic auth; default user and password
    book/authentication#grant-a-role-read-only-or-write-access-to-a-prefix: read-only user; permission on all keys; wildcard permission;
      the root role
    book/authentication#disable-authentication: anonymous or guest access; access without a password
    book/authentication#log-in-or-get-user-name-is-empty: user name and password in a client library
    book/authentication#passwords-or-certificates: auth token expires; token ttl
    book/authentication#client-certificate-authentication: user without a password; common name (CN) as the user
    book/authentication#change-a-users-password: reset a password
    book/authentication#wrong-passwords: brute force; limit login attempts; lock an account
    book/authentication#audit-log: log who accessed or changed something
    book/authentication#who-may-do-what: which permission a command needs
    book/backup#backup-how-to-save-your-data: back up and restore
    book/backup#archive-every-change: incremental backup; point in time recovery
    book/backup#save-and-restore-a-snapshot: take a backup; which node to back up; keys are missing after a restore; check a snapshot file;
      back up a running cluster; start a new cluster with old data
    book/backup#from-stopped-members: snapshot without a quorum, when the majority is down; back up offline
    book/backup#on-a-schedule: periodic snapshots
    book/backup#copies-of-data-directories: back up by copying the data directory
    book/restore#by-hand: restore a cluster of three nodes from a snapshot; restore a snapshot to a new cluster
    book/undo#undo-recover-deleted-keys: roll a key back to an earlier revision; restore a single key
    book/history#who-changed-a-key-and-when: creation or modification time of a key; all revisions or versions of a key; who deleted a key
    book/history#what-is-this-kubernetes-value: read Kubernetes data; values are unreadable
    book/members#add-a-member: grow from one node to three; join an existing cluster; member add; add several members
    book/members#promote-a-learner: what a learner is; cluster is down after adding a member
    book/members#if-a-node-does-not-join-the-cluster: member list shows only one node; each node forms its own cluster
    book/members#replace-a-member: restore or recover one failed node; rebuild or restore a node from the other nodes; a node lost its data
    book/members#change-a-members-ip-address-or-peer-url: host name has changed; change the peer port
    book/members#remove-a-member: remove a dead node; member is unstarted
    book/members#add-a-removed-member-back: rejoin the cluster
    book/members#what-the-leader-checks: cannot add or remove a member
    book/members#witnesses: arbiter or tie breaker; two data centres
    book/upgrade#roll-forward: upgrade to a new version
    book/upgrade#roll-back: downgrade
    book/upgrade#builds-and-the-feature-level: mixed or different versions in a cluster
    book/upkeep#compact-the-history: automatic compaction; how often to compact; delete old revisions; how long history is kept
    book/upkeep#what-fills-the-database: check the database size; size does not shrink after deleting keys; largest keys;
      size of a key or a prefix; database grows
    book/upkeep#disk-space: difference of compaction and defragmentation; how often to defragment; free disk space
    book/upkeep#defragment-defrag: database size and size in use; defragment a cluster
    book/upkeep#memory: high memory usage; limit the memory
    book/upkeep#the-raft-log: snapshot count; a follower lags behind
    book/upkeep#discovery: discovery with DNS SRV; bootstrap without known addresses
    book/monitoring#prometheus: metrics endpoint
    book/monitoring#connected-clients: list connections and watchers
    book/monitoring#log-lines: write the log to a file; change the log level; disable logs; too many logs; log format
    book/monitoring#slow-and-refused-requests: log all requests
    book/health#health-probes: check the cluster's health; health endpoint
    book/console#the-console: web UI or GUI; browse keys
    book/troubleshooting#out-of-quota-alarm-nospace: database is full; clear or disarm the alarm; compact by hand; database space exceeded
    book/troubleshooting#full-disk: disk is full
    book/troubleshooting#no-leader: cluster does not form; first node waits for the others; cluster is stuck in an election
    book/troubleshooting#a-two-node-cluster-stops-when-one-node-is-down: high availability or failover with two nodes
    book/troubleshooting#members-differ-alarm-corrupt: nodes return different data; revision or database size differs between members;
      check that members are in sync
    book/troubleshooting#damaged-files: corrupt database or WAL; does not start after a power failure
    book/troubleshooting#lost-member: node does not start after a restart; data directory was deleted
    book/troubleshooting#lost-majority-recover-from-loss-of-quorum: two of three nodes are down; recover from the one remaining node;
      force a new cluster; disaster recovery
    book/troubleshooting#certificates-and-clocks: certificate has expired; clock drift
    book/migrate-from-etcd#migrate-from-etcd: replace etcd; use existing etcd data
    book/embed#embed-the-library: embed in my application; embedded server
    book/flags#tls-versions-and-algorithms: disable weak ciphers; minimum TLS version; validity of auto TLS certificates
    book/errors/permission-denied#permission-denied: permission denied; show the permissions of a user
    book/errors/revision-unavailable#revision-unavailable: required revision has been compacted
    etcd-messages#etcds-v2-api-and-commands: enable the v2 API; difference of v2 and v3; migrate v2 data
    etcd-messages#a-member-fails-to-start: service does not start
    limits#connections: maximum number of clients
    limits#watches: maximum number of watchers
  `,

  // A page's factor, by the first pattern that its address matches. Most readers ask about etcd's API or about running a cluster. Other
  // pages use the same words for something else, and still come first for the words that only they have.
  pages: [
    [/^(advisories|older-releases|robustness|book\/verification|book\/topics|book\/errors\/README)\./, 0.45],
    [/tikv|^pd-http|^book\/(stores|sites|embed|bft|accountable|consensus-modes|qkd|post-quantum|tuning|advice|playground)/, 0.55],
    [/^(glossary|undo|deletions|invariants|flight-recorder|performance|compatibility|book\/(raft|locality|standby|metrics))\./, 0.7],
    [/^book\/(migrate-from-etcd|import-etcd|restore-reference|kubeadm|proxy|tenants|changes|bench|console)\.|#find-your-symptom/, 0.85],
  ],
};
