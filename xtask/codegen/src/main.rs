//! Writes the Rust code of `quorate-etcd-proto` and `quorate-tikv-proto` from their protocol
//! definitions, or with `--check` reports whether it is current.
//!
//! Messages go to `src/generated/*.rs`; clients, which need tonic, go to `*.grpc.rs` beside them;
//! tables that describe both go to `schema.rs`.

mod schema;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};

const FILES: [&str; 11] = [
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "grpc/health/v1/health.proto",
    "grpc/reflection/v1/reflection.proto",
    "quorate/advice.proto",
    "quorate/clients.proto",
    "quorate/inspect.proto",
    "quorate/keys.proto",
    "quorate/tenants.proto",
    "quorate/upgrade.proto",
];

/// The files of `quorate-tikv-proto` that import all its others.
const KVPROTO_FILES: [&str; 3] = ["tikvpb.proto", "keyspacepb.proto", "meta_storagepb.proto"];

/// The messages of `kvrpcpb` whose field `error` is a `KeyError`, which is large and rare.
const WITH_KEY_ERROR: [&str; 14] = [
    "BatchGetResponse",
    "BatchRollbackResponse",
    "BufferBatchGetResponse",
    "CheckSecondaryLocksResponse",
    "CheckTxnStatusResponse",
    "CleanupResponse",
    "CommitResponse",
    "GCResponse",
    "GetResponse",
    "KvPair",
    "ResolveLockResponse",
    "ScanLockResponse",
    "ScanResponse",
    "TxnHeartBeatResponse",
];

fn main() -> Result<()> {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates");
    let finish = if std::env::args().any(|argument| argument == "--check") { check } else { write };
    let etcd = crates.join("etcd/etcd-proto");
    let tikv = crates.join("extensions/tikv/tikv-proto");
    finish(&etcd.join("src/generated"), &generate(&etcd)?)?;
    finish(&tikv.join("src/generated"), &generate_kvproto(&tikv)?)
}

/// File name to content.
type Generated = BTreeMap<String, String>;

fn generate(root: &Path) -> Result<Generated> {
    let descriptors =
        protox::compile(FILES, [root.join("proto")]).context("compile the protocol definitions")?;
    let messages = temporary("messages")?;
    prost_build::Config::new()
        .bytes(["."])
        .out_dir(&messages)
        .compile_fds(descriptors.clone())
        .context("generate messages")?;
    let services = temporary("services")?;
    tonic_prost_build::configure()
        .build_server(false)
        .bytes(".")
        .out_dir(&services)
        .extern_path(".authpb", "crate::authpb")
        .extern_path(".etcdserverpb", "crate::etcdserverpb")
        .extern_path(".mvccpb", "crate::mvccpb")
        .extern_path(".v3lockpb", "crate::v3lockpb")
        .extern_path(".v3electionpb", "crate::v3electionpb")
        .extern_path(".grpc.health.v1", "crate::health")
        .extern_path(".grpc.reflection.v1", "crate::reflection")
        .extern_path(".quorate", "crate::inspect")
        .compile_fds(descriptors.clone())
        .context("generate clients")?;
    let mut generated = read(&messages, ".rs")?;
    generated.extend(read(&services, ".grpc.rs")?);
    generated.insert("schema.rs".to_owned(), schema::tables(&descriptors)?);
    Ok(generated)
}

fn generate_kvproto(root: &Path) -> Result<Generated> {
    let descriptors =
        protox::compile(KVPROTO_FILES, [root.join("proto")]).context("compile kvproto")?;
    let messages = temporary("kvproto")?;
    let mut config = prost_build::Config::new();
    config.bytes(["."]).btree_map(["."]).boxed("region_error").out_dir(&messages);
    for message in WITH_KEY_ERROR {
        config.boxed(format!(".kvrpcpb.{message}.error"));
    }
    config.compile_fds(descriptors).context("generate kvproto's messages")?;
    read(&messages, ".rs")
}

fn temporary(name: &str) -> Result<PathBuf> {
    let path = std::env::temp_dir().join(format!("quorate-codegen-{}-{name}", std::process::id()));
    fs::create_dir_all(&path)?;
    Ok(path)
}

fn read(directory: &Path, ending: &str) -> Result<Generated> {
    let mut files = Generated::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let stem =
            path.file_stem().context("a file without a name")?.to_string_lossy().into_owned();
        let text = fs::read_to_string(&path)?;
        if text.lines().any(|line| !line.starts_with("//") && !line.trim().is_empty()) {
            files.insert(format!("{stem}{ending}"), text);
        }
    }
    fs::remove_dir_all(directory)?;
    Ok(files)
}

fn write(home: &Path, fresh: &Generated) -> Result<()> {
    fs::create_dir_all(home)?;
    for (name, text) in fresh {
        fs::write(home.join(name), text).with_context(|| format!("write {name}"))?;
    }
    Ok(())
}

fn check(home: &Path, fresh: &Generated) -> Result<()> {
    for (name, text) in fresh {
        if fs::read_to_string(home.join(name)).ok().as_ref() != Some(text) {
            bail!("{name} does not match the protocol definitions: run `cargo xtask codegen`");
        }
    }
    Ok(())
}
