//! Clusters with stores, and a blocking client of TiKV's API.

use std::{fs, path::PathBuf, sync::Arc};

use bytes::Bytes;
use prost::Message;
use quorate_test_support::PATIENCE;
use quorate_tikv_backup::{ClusterClient, DataSpace};
use quorate_tikv_client::{DirectDialer, StoreRequest};
use quorate_tikv_proto::kvrpcpb::{self as pb, Context, KeyError, Mutation};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::{
    Program, cluster_flag, ctl, ctl_at_last, free_ports, local_url, port_flags, text,
};

pub(super) struct Cluster {
    pub(super) members: Vec<Program>,
    pub(super) endpoints: Vec<String>,
    /// The arguments of each member.
    lines: Vec<String>,
    home: TempDir,
}

impl Cluster {
    /// Returns when TiKV's API is served. `@` in `flags` stands for the cluster's directory.
    pub(super) fn start(size: usize, flags: &str) -> Self {
        Self::start_on(size, flags, |_| {})
    }

    /// The same, after calling `prepare` with each member's identity flags.
    pub(super) fn start_on(size: usize, flags: &str, prepare: impl Fn(&str)) -> Self {
        let home = tempfile::tempdir().unwrap();
        let ports: Vec<_> = (0..size).map(|_| free_ports()).collect();
        let all = cluster_flag(ports.iter().map(|port| (format!("m{port}"), *port)));
        let line = |port: &u16| {
            let member = format!("--name=m{port} --data-dir=@/m{port} {all}");
            let restored =
                format!("{member} --initial-advertise-peer-urls={}", local_url(port + 1));
            prepare(&restored.replace('@', text(home.path())));
            let line =
                format!("server --tikv {member} --log-outputs=@/log {} {flags}", port_flags(*port));
            line.replace('@', text(home.path()))
        };
        fs::write(home.path().join("log"), "").unwrap();
        let lines: Vec<_> = ports.iter().map(line).collect();
        let members = lines.iter().map(|line| Program::start_line(line)).collect();
        let endpoints = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
        let cluster = Self { members, endpoints, lines, home };
        cluster.ctl_at_last("raw get any");
        cluster
    }

    /// Starts a member again that was removed from `members`.
    pub(super) fn restart(&mut self, nth: usize) {
        self.members.insert(nth, Program::start_line(&self.lines[nth]));
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(super) fn data_dirs(&self) -> Vec<PathBuf> {
        let ports = self.endpoints.iter().filter_map(|url| url.rsplit(':').next());
        ports.map(|port| self.path(&format!("m{port}"))).collect()
    }

    /// Runs a command once.
    pub(super) fn ctl(&self, line: &str) -> Result<String, String> {
        ctl(&self.endpoints.join(","), &line.split(' ').collect::<Vec<_>>())
    }

    pub(super) fn ctl_at_last(&self, line: &str) -> String {
        ctl_at_last(&self.endpoints.join(","), &line.split(' ').collect::<Vec<_>>())
    }

    /// The region that starts at `key`, which has one to seven bytes.
    pub(super) fn region_at(&self, key: &str) -> Option<Value> {
        let listed: Value = serde_json::from_str(&self.ctl_at_last("region list -w json")).unwrap();
        let hex = format!("{:X}", Bytes::from(key.to_owned()));
        let start = format!("{hex:0<16}{:02X}", 247 + key.len());
        listed["regions"].as_array().unwrap().iter().find(|it| it["start_key"] == start).cloned()
    }

    pub(super) fn client(&self) -> Client {
        Client::new(&self.endpoints)
    }
}

/// A blocking client. It shares only the routing with backups, none of their reads or writes.
pub(super) struct Client {
    pub(super) inner: ClusterClient,
    pub(super) runtime: Runtime,
}

impl Client {
    pub(super) fn new(endpoints: &[String]) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let dialer = Arc::new(DirectDialer(None));
        let inner = runtime.block_on(ClusterClient::connect(dialer, endpoints, PATIENCE));
        Self { inner: inner.unwrap(), runtime }
    }

    pub(super) fn now(&self) -> u64 {
        self.runtime.block_on(self.inner.pd().timestamp()).unwrap()
    }

    /// Lets the cluster's time jump ahead, so that all locks are so much older.
    pub(super) fn skip_seconds(&self, seconds: u64) {
        let tso = (self.now() + ((seconds * 1000) << 18)).to_string();
        let body = serde_json::json!({ "tso": tso, "force-use-larger": true });
        self.post("/pd/api/v1/admin/reset-ts", &body);
    }

    pub(super) fn pd<A: Message + Default>(&self, path: &'static str, request: &impl Message) -> A {
        self.runtime.block_on(self.inner.pd().call(path, request)).unwrap()
    }

    pub(super) fn post(&self, path: &'static str, body: &Value) {
        self.runtime.block_on(self.inner.pd().post(path, body.to_string())).unwrap();
    }

    pub(super) fn send<Q: StoreRequest>(
        &self,
        space: DataSpace,
        key: &str,
        request: impl Fn(Option<Context>, Bytes) -> Q,
    ) -> Q::Response {
        let key = Bytes::from(key.to_owned());
        let request = |context, _: &_| request(context, key.clone());
        self.runtime.block_on(self.inner.router(space).send(&key, request)).unwrap().0
    }

    pub(super) fn get(&self, key: &str, version: u64) -> Result<Option<String>, Box<KeyError>> {
        let request =
            |context, key| pb::GetRequest { context, key, version, need_commit_ts: false };
        let pb::GetResponse { error, value, not_found, .. } =
            self.send(DataSpace::Txn, key, request);
        error.map_or_else(|| Ok((!not_found).then(|| string(&value))), Err)
    }

    /// Locks one key with the settings of `txn`. Returns whether it succeeded.
    pub(super) fn prewrite(&self, txn: &pb::PrewriteRequest, key: &str, value: &str) -> bool {
        let request = |context, key| pb::PrewriteRequest {
            context,
            mutations: vec![Mutation { key, value: value.to_owned().into(), ..Default::default() }],
            ..txn.clone()
        };
        let answer: pb::PrewriteResponse = self.send(DataSpace::Txn, key, request);
        answer.errors.is_empty()
    }

    /// Commits the lock on one key, or rolls it back if `commit_version` is 0.
    pub(super) fn finish(
        &self,
        key: &str,
        start_version: u64,
        commit_version: u64,
    ) -> Result<(), Box<KeyError>> {
        let request = |context, key| pb::ResolveLockRequest {
            context,
            start_version,
            commit_version,
            keys: vec![key],
            txn_infos: Vec::new(),
        };
        let answer: pb::ResolveLockResponse = self.send(DataSpace::Txn, key, request);
        answer.error.map_or(Ok(()), Err)
    }

    /// A transaction with this primary key, whose locks live for `lock_ttl` milliseconds.
    pub(super) fn begin(&self, primary: &str, lock_ttl: u64) -> pb::PrewriteRequest {
        let primary_lock = primary.to_owned().into();
        let start_version = self.now();
        pb::PrewriteRequest { primary_lock, start_version, lock_ttl, ..Default::default() }
    }

    pub(super) fn put(&self, key: &str, value: &str) {
        self.put_all(&[key.to_owned()], value);
    }

    /// Commits keys of one region in one phase.
    pub(super) fn put_all(&self, keys: &[String], value: &str) {
        let put = |key: &String| Mutation {
            key: key.clone().into(),
            value: value.to_owned().into(),
            ..Mutation::default()
        };
        let mutations = keys.iter().map(put).collect();
        let txn = pb::PrewriteRequest { mutations, try_one_pc: true, ..self.begin(&keys[0], 0) };
        let request = |context, _| pb::PrewriteRequest { context, ..txn.clone() };
        let answer: pb::PrewriteResponse = self.send(DataSpace::Txn, &keys[0], request);
        assert!(answer.errors.is_empty(), "{answer:?}");
    }

    pub(super) fn raw_put(&self, space: DataSpace, key: &str, value: &str, ttl: u64) {
        let request = |context, key| pb::RawPutRequest {
            context,
            key,
            value: value.to_owned().into(),
            cf: family(space),
            ttl,
            for_cas: false,
        };
        assert_eq!(self.send(space, key, request).error, "");
    }

    /// The value and the TTL of a raw key.
    pub(super) fn raw_get(&self, space: DataSpace, key: &str) -> Option<(String, u64)> {
        let request = |context, key| pb::RawGetRequest { context, key, cf: family(space) };
        let got: pb::RawGetResponse = self.send(space, key, request);
        let request = |context, key| pb::RawGetKeyTtlRequest { context, key, cf: family(space) };
        let ttl: pb::RawGetKeyTtlResponse = self.send(space, key, request);
        (!got.not_found).then(|| (string(&got.value), ttl.ttl))
    }
}

fn family(space: DataSpace) -> String {
    space.to_string().strip_prefix("raw-v1-").unwrap_or_default().to_owned()
}

fn string(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
