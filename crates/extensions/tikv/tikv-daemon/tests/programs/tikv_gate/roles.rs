//! Users and roles on TiKV's API, at a member and at a joined store.

use std::{fs, sync::Arc};

use quorate_dial::{Connector, Target};
use quorate_etcd_kv::{SETTING_PATH, Setting, SettingRequest, TIKV_AUTH_SETTING};
use quorate_test_support::{PATIENCE, Wait, wait_until};
use quorate_tikv_proto::{
    changes, kvrpcpb, pdpb,
    tikvpb::{
        BatchCommandsRequest, BatchCommandsResponse,
        batch_commands_request::{self, request::Cmd},
        batch_commands_response::response::Cmd as Answer,
    },
};
use quorate_tls::Tls;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{
    Code, Request, Status, Streaming, client::Grpc, codegen::http::uri::PathAndQuery,
    transport::Channel,
};
use tonic_prost::ProstCodec;

use super::pd;
use crate::{
    listeners::{Site, borrowed},
    process::{Program, ctl, ctl_at_last, free_ports, wait_logged},
};

/// A member and a joined store. Each has a certificate of its own name.
struct Cluster {
    site: Site,
    urls: [String; 2],
    _programs: [Program; 2],
}

impl Cluster {
    fn start() -> Self {
        Self::start_at(None)
    }

    /// With a feature level, the member begins from a restored backup that has the user `guest`.
    fn start_at(level: Option<u8>) -> Self {
        let site = Site::new();
        for name in ["member", "store", "root", "app", "ops", "stranger"] {
            site.issue(name, &["127.0.0.1"], &[]);
        }
        let ports = [free_ports(), free_ports()];
        let urls = ports.map(|port| format!("https://127.0.0.1:{port}"));
        let peers = ports.map(|port| format!("http://127.0.0.1:{}", port + 1));
        if let Some(level) = level {
            let home = tempfile::tempdir().unwrap();
            super::choice::save(&home, false, false);
            let line = format!(
                "snapshot restore old.db --feature-level={level} --name=member --data-dir={}
                 --initial-advertise-peer-urls={}",
                site.words("@/member.data")[0],
                peers[0]
            );
            assert!(Program::start_in(home.path(), &line).ended().0.success());
        }
        let start = |nth: usize, name: &str, more: &str| {
            let [client, peer] = [&urls[nth], &peers[nth]];
            let log = site.words(&format!("@/{name}.log")).remove(0);
            fs::write(&log, "").unwrap();
            let program = Program::start(&borrowed(&site.words(&format!(
                "server --name={name} --data-dir=@/{name}.data --log-outputs={log} {more}
                 --listen-client-urls={client} --advertise-client-urls={client}
                 --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --client-cert-auth
                 --cert-file=@/{name} --key-file=@/{name} --trusted-ca-file=@/ca"
            ))));
            wait_logged(log.as_ref(), "serving TiKV's API");
            program
        };
        let member = start(0, "member", "--tikv --tikv-replicas=1");
        let store = start(1, "store", &format!("--tikv-join={}", peers[0]));
        Self { site, urls, _programs: [member, store] }
    }

    fn words(&self, user: &str, line: &str) -> Vec<String> {
        self.site.words(&format!("--cacert @/ca --cert @/{user} --key @/{user} {line}"))
    }

    fn run(&self, user: &str, line: &str) -> String {
        ctl_at_last(&self.urls[0], &borrowed(&self.words(user, line)))
    }

    fn refusal(&self, user: &str, line: &str) -> String {
        ctl(&self.urls[0], &borrowed(&self.words(user, line))).unwrap_err()
    }

    async fn connect(&self, nth: usize, name: &str) -> Channel {
        let path = |name: &str| self.site.words(&format!("@/{name}")).remove(0).into();
        let files = quorate_tls::CertificateFiles { cert_file: path(name), key_file: path(name) };
        let tls = Tls::open(quorate_tls::TlsConfig {
            identity: Some(files),
            trusted_ca_file: Some(path("ca")),
            ..Default::default()
        });
        let target = Target::parse(&self.urls[nth], Some(&Arc::new(tls.unwrap()))).unwrap();
        Connector::new(&target).connect(&target.endpoint().timeout(PATIENCE)).await.unwrap()
    }

    fn wait_audited(&self, texts: &[&str]) {
        wait_until("the audit line", || {
            let log = fs::read_to_string(&self.site.words("@/member.log")[0]).unwrap();
            log.lines().any(|line| texts.iter().all(|text| line.contains(text)))
        });
    }
}

/// An open `BatchCommands`.
struct Batches(UnboundedSender<BatchCommandsRequest>, Streaming<BatchCommandsResponse>);

fn batch(cmd: Cmd) -> BatchCommandsRequest {
    let requests = vec![batch_commands_request::Request { cmd: Some(cmd) }];
    BatchCommandsRequest { requests, request_ids: vec![1] }
}

impl Batches {
    async fn open(channel: Channel) -> Self {
        let (requests, queued) = unbounded_channel();
        requests.send(batch(Cmd::Empty(<_>::default()))).unwrap();
        let mut client = Grpc::new(channel);
        client.ready().await.unwrap();
        let path = PathAndQuery::from_static("/tikvpb.Tikv/BatchCommands");
        let stream = Request::new(UnboundedReceiverStream::new(queued));
        let answers = client.streaming(stream, path, ProstCodec::default()).await.unwrap();
        let mut batches = Self(requests, answers.into_inner());
        batches.1.message().await.unwrap();
        batches
    }

    /// The error of a deletion. It names no region, so one that is permitted gets a region error.
    async fn delete(&mut self, start: &'static str, end: &'static str) -> Result<String, Status> {
        let request = kvrpcpb::RawDeleteRangeRequest {
            start_key: start.into(),
            end_key: end.into(),
            ..Default::default()
        };
        self.0.send(batch(Cmd::RawDeleteRange(request))).unwrap();
        let answer = self.1.message().await?.unwrap().responses.remove(0).cmd;
        let Some(Answer::RawDeleteRange(answer)) = answer else { panic!("{answer:?}") };
        Ok(answer.region_error.map_or(answer.error, |error| error.message))
    }

    async fn wait_for(&mut self, start: &'static str, end: &'static str, text: &str) {
        let wait = Wait::begin();
        loop {
            let error = self.delete(start, end).await.unwrap_or_else(|it| it.message().into());
            if error.contains(text) {
                return;
            }
            wait.pause_async(format!("{error:?} lacks {text:?}")).await;
        }
    }
}

fn is_served<T>(answer: Result<T, Status>) -> bool {
    !answer.is_err_and(|status| status.code() == Code::PermissionDenied)
}

/// Whether this client may end the service safe point `name`, by each call that can.
async fn may_release(channel: &Channel, name: &'static str) -> bool {
    let request =
        pdpb::UpdateServiceGcSafePointRequest { service_id: name.into(), ..Default::default() };
    let older = is_served(pd::<_, ()>(channel, "/pdpb.PD/UpdateServiceGCSafePoint", request).await);
    let request = pdpb::DeleteGcBarrierRequest { barrier_id: name.into(), ..Default::default() };
    assert_eq!(is_served(pd::<_, ()>(channel, "/pdpb.PD/DeleteGCBarrier", request).await), older);
    let request = pdpb::SetGcBarrierRequest { barrier_id: name.into(), ..Default::default() };
    assert_eq!(is_served(pd::<_, ()>(channel, "/pdpb.PD/SetGCBarrier", request).await), older);
    older
}

async fn may_feed(channel: &Channel) -> bool {
    is_served(pd::<(), ()>(channel, changes::READ_PATH, ()).await)
}

/// For a client that may make one request each second.
async fn placement_is_refused_after_a_large_split(app: &Channel) {
    let split = async || {
        let split_keys = (0..2_000).map(|nth| format!("app/{nth}").into()).collect();
        let request = kvrpcpb::SplitRegionRequest { split_keys, ..Default::default() };
        let answer: kvrpcpb::SplitRegionResponse =
            pd(app, "/tikvpb.Tikv/SplitRegion", request).await.unwrap();
        answer.region_error.unwrap()
    };
    assert!(split().await.message.contains("at most 1024 regions"));
    assert!(split().await.server_is_busy.is_some());
    let ids = pd::<(), ()>(app, "/pdpb.PD/AllocID", ()).await;
    assert_eq!(ids.unwrap_err().code(), Code::ResourceExhausted);
    for (count, is_granted) in [(255, true), (256, false)] {
        let request = pdpb::TsoRequest { count, ..Default::default() };
        assert_eq!(pd::<_, ()>(app, "/pdpb.PD/Tso", request).await.is_ok(), is_granted);
    }
}

#[tokio::test]
async fn roles_count_at_members_and_joined_stores_and_on_open_streams() {
    let cluster = Cluster::start();
    let root = |line: &str| cluster.run("root", line);
    for name in ["root", "app", "ops"] {
        root(&format!("user add {name} --no-password"));
    }
    for line in ["role add app", "user grant-role app app", "auth enable", "raw put other v"] {
        root(line);
    }
    assert!(cluster.refusal("stranger", "raw get other").contains("is no user"));
    for nth in 0..2 {
        let app = cluster.connect(nth, "app").await;
        assert!(Batches::open(app).await.delete("a", "b").await.unwrap().contains("may not write"));
    }
    root("settings set tikv-auth off");
    root("role grant-permission app readwrite app/ --prefix --tikv");
    root("role grant-permission app read --keyspace DEFAULT");
    let role = root("role get app");
    assert!(
        role.contains("KV Read:\nKV Write:\nTiKV Read:\n\t[app/, app0) (prefix app/)\n"),
        "{role}"
    );
    assert!(role.contains("\tkeyspace 0, raw\n\tkeyspace 0, transactional\nTiKV Write:"), "{role}");

    // While the setting is off, only what backups depend on is kept from applications.
    assert!(root("settings").contains("tikv-auth, value off"));
    assert_eq!(cluster.run("stranger", "raw get other"), "other\nv\n");
    let mut streams = Vec::new();
    for nth in 0..2 {
        let app = cluster.connect(nth, "app").await;
        let stranger = cluster.connect(nth, "stranger").await;
        let wait = Wait::begin();
        while !is_served(pd::<(), ()>(&stranger, "/pdpb.PD/GetMembers", ()).await) {
            wait.pause_async("the store does not know that the setting is off").await;
        }
        for (name, is_member) in [("app", false), ("stranger", false), ("member", true)] {
            let channel = cluster.connect(nth, name).await;
            assert!(may_release(&channel, "job").await);
            assert_eq!(may_release(&channel, "quorate-archive").await, is_member, "{name}");
            assert_eq!(may_feed(&channel).await, is_member, "{name}");
        }
        streams.push(Batches::open(app).await);
    }

    assert!(root("settings set tikv-auth on").contains("tikv-auth, value on"));
    assert!(cluster.refusal("stranger", "raw get other").contains("is no user"));
    assert!(cluster.refusal("app", "raw get other").contains("may not read \"other\""));
    assert!(cluster.refusal("app", "raw scan").contains("may not read from"));
    cluster.run("app", "raw put app/1 v");
    cluster.run("app", "raw get --api-version=2 key");
    for (nth, stream) in streams.iter_mut().enumerate() {
        stream.wait_for("app/", "", "may not write").await;
        stream.wait_for("app/", "app0", "region 0").await;
        let app = cluster.connect(nth, "app").await;
        assert!(!may_release(&app, "job").await);
        for (safe_point, may) in [(0, true), (1, false)] {
            let request = pdpb::UpdateGcSafePointRequest { header: None, safe_point };
            assert_eq!(
                is_served(pd::<_, ()>(&app, "/pdpb.PD/UpdateGCSafePoint", request).await),
                may
            );
        }
        let request =
            pdpb::SplitRegionsRequest { split_keys: vec!["other".into()], ..Default::default() };
        assert!(!is_served(pd::<_, ()>(&app, "/pdpb.PD/SplitRegions", request).await));
        let request = pdpb::ScatterRegionRequest { region_id: 2, ..Default::default() };
        assert!(!is_served(pd::<_, ()>(&app, "/pdpb.PD/ScatterRegion", request).await));
        let request =
            kvrpcpb::SplitRegionRequest { split_key: "other".into(), ..Default::default() };
        let split: kvrpcpb::SplitRegionResponse =
            pd(&app, "/tikvpb.Tikv/SplitRegion", request).await.unwrap();
        assert!(split.region_error.unwrap().message.contains("may not write \"other\""));
        assert!(may_feed(&cluster.connect(nth, "member").await).await);
    }
    cluster.wait_audited(&["\"audit\"", "RawDeleteRange", "\"app\"", "app0"]);

    assert!(cluster.refusal("ops", "region list").contains("builtin:monitoring"));
    root("user grant-role ops builtin:backup");
    cluster.run("ops", "region list");
    cluster.run("ops", "backup save @/saved");
    assert!(cluster.refusal("ops", "raw put other w").contains("may not write"));
    assert!(cluster.refusal("ops", "region scheduler pause").contains("builtin:maintenance"));
    root("user grant-role ops builtin:maintenance");
    cluster.run("ops", "region scheduler pause");
    assert!(cluster.refusal("ops", "region safe-point resume").contains("needs the role root"));

    root("role revoke-permission app --keyspace DEFAULT");
    assert!(cluster.refusal("app", "raw get --api-version=2 key").contains("may not read"));
    for limits in ["--requests 1", "--requests 0 --bytes 1"] {
        root("quota rate app --requests 0 --bytes 0");
        for stream in &mut streams {
            stream.wait_for("app/", "app0", "region 0").await;
        }
        root(&format!("quota rate app {limits}"));
        for stream in &mut streams {
            stream.wait_for("app/", "app0", "above its rate").await;
        }
    }

    root("quota rate app --requests 1 --bytes 0");
    placement_is_refused_after_a_large_split(&cluster.connect(0, "app").await).await;

    root("settings set tikv-auth off");
    root("user delete app");
    for (nth, stream) in streams.iter_mut().enumerate() {
        stream.wait_for("app/", "app0", "was deleted").await;
        let app = cluster.connect(nth, "app").await;
        assert!(!is_served(pd::<(), ()>(&app, "/pdpb.PD/GetMembers", ()).await));
    }
    root("user add app --no-password --force");
}

#[tokio::test]
async fn finalize_names_the_clients_that_roles_would_stop() {
    let cluster = Cluster::start_at(Some(8));
    let root = |line: &str| cluster.run("root", line);
    root("settings set tikv-auth off");
    for line in ["user add root --no-password", "user add app --no-password", "role add app"] {
        root(line);
    }
    root("user grant-role app app");
    root("role grant-permission app readwrite app/ --prefix --tikv");
    root("auth enable");
    // Without the record of that choice, the state is the one that release 0.6.0 leaves.
    let replace = Some(Setting { version: 1, value: "".into() });
    let forget = SettingRequest { name: TIKV_AUTH_SETTING.into(), replace };
    let emptied: Setting =
        pd(&cluster.connect(0, "root").await, SETTING_PATH, forget).await.unwrap();
    assert_eq!(emptied.value, "");

    root("auth enable");
    let _connected = Batches::open(cluster.connect(0, "stranger").await).await;
    let refusal = cluster.refusal("root", "upgrade finalize 9");
    for named in [r#"TiKV's keys: "guest";"#, r#"other keys: "app";"#, r#""stranger""#] {
        assert!(refusal.contains(named), "{refusal}");
    }
    cluster.run("stranger", "raw put other v");
    root("settings set tikv-auth on");
    assert!(root("upgrade finalize 9").contains("feature level 9"));
    assert!(cluster.refusal("stranger", "raw get other").contains("is no user"));
}

#[tokio::test]
async fn member_and_joined_store_divide_their_requests_once_the_cluster_has_a_quota() {
    const REQUESTS: usize = 10_000;
    let cluster = Cluster::start();
    let put = Cmd::RawPut(kvrpcpb::RawPutRequest {
        context: Some(kvrpcpb::Context { region_id: u64::MAX, ..Default::default() }),
        key: "k".into(),
        value: "v".into(),
        ..Default::default()
    });
    let is_divided = async |nth| {
        let mut stream = Batches::open(cluster.connect(nth, "app").await).await;
        let requests = vec![batch_commands_request::Request { cmd: Some(put.clone()) }; REQUESTS];
        stream.0.send(BatchCommandsRequest { requests, request_ids: vec![1; REQUESTS] }).unwrap();
        let mut errors = Vec::new();
        while errors.len() < REQUESTS {
            for response in stream.1.message().await.unwrap().unwrap().responses {
                let Some(Answer::RawPut(answer)) = response.cmd else { panic!("{response:?}") };
                errors.push(answer.region_error.unwrap());
            }
        }
        errors.iter().any(|it| it.server_is_busy.is_some() && it.message.contains("its share"))
    };
    assert!(!is_divided(0).await && !is_divided(1).await);
    cluster.run("root", "quota set /any/ --keys 1");
    for nth in [0, 1] {
        let wait = Wait::begin();
        while !is_divided(nth).await {
            wait.pause_async("a refusal beyond the share").await;
        }
    }
}
