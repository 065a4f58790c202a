//! How a member with an empty directory finds its genesis, the root of all later certificates.
//!
//! Every member answers an inquiry at its peer port with a signed hello. Initial members build the
//! genesis from the certificates in all hellos; the cluster's id is its hash, so initial members
//! that disagree never connect. A joining member takes the genesis on which f+1 hellos agree.
//!
//! Each initial member adds a random nonce, and accepts only a genesis that has its own. Every
//! signature is bound to the genesis, so nothing that an earlier cluster signed with the same keys
//! counts here.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft::{self as bft, MEMBERS_MIN, protocol::liars_tolerated};
use quorate_etcd_kv::{Reader, Timeline};
use quorate_etcd_member::{ServerConfig, identity};
use quorate_keys::signing::{KeyCertificate, KeyClaims, MemberKeys};

use crate::{
    members::{FEATURE_LEVEL, Listing, id_from},
    state::{BftDirectory, Certificates, Machine, Trust},
};

/// The prefix of a hello and of a stored origin, with their version.
const MAGIC: &[u8] = b"quorate-bft-1\n";
const HELLO_CONTEXT: &str = "quorate/bft/card/1";
/// The bytes of requests that trigger a checkpoint.
const CHECKPOINT_BYTES: u64 = 16 << 20;

#[derive(Clone, PartialEq, Message)]
struct MemberRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    info: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct GenesisRecord {
    #[prost(message, repeated, tag = "1")]
    members: Vec<MemberRecord>,
    #[prost(uint64, tag = "2")]
    checkpoint_blocks: u64,
    #[prost(uint64, tag = "3")]
    checkpoint_bytes: u64,
    /// The hash of the restored state that the cluster begins with; empty if it begins empty.
    #[prost(bytes = "bytes", tag = "4")]
    restored: Bytes,
    /// The cluster takes only signed changes from its first block on.
    #[prost(bool, tag = "5")]
    requires_signatures: bool,
}

/// A member's certificate, id and genesis, as it announces them.
#[derive(Clone, PartialEq, Message)]
struct Hello {
    #[prost(bytes = "bytes", tag = "1")]
    certificate: Bytes,
    #[prost(uint64, tag = "2")]
    id: u64,
    /// An encoded [`GenesisRecord`]; empty while it has none.
    #[prost(bytes = "bytes", tag = "3")]
    genesis: Bytes,
    #[prost(uint64, tag = "4")]
    checkpoint_blocks: u64,
    /// The members that have served.
    #[prost(uint64, repeated, tag = "5")]
    started: Vec<u64>,
    /// An initial member's contribution to the genesis.
    #[prost(bytes = "bytes", tag = "6")]
    nonce: Bytes,
    /// As in the genesis.
    #[prost(bytes = "bytes", tag = "7")]
    restored: Bytes,
    #[prost(uint64, tag = "8")]
    epoch: u64,
    /// The members of that epoch.
    #[prost(uint64, repeated, tag = "9")]
    members: Vec<u64>,
    /// As in the genesis.
    #[prost(bool, tag = "10")]
    requires_signatures: bool,
    /// The feature level that its build supports; 0 up to release 0.5.0.
    #[prost(uint32, tag = "11")]
    level: u32,
}

#[derive(Clone, PartialEq, Message)]
struct SignedHello {
    #[prost(bytes = "bytes", tag = "1")]
    hello: Bytes,
    #[prost(bytes = "vec", tag = "2")]
    signature: Vec<u8>,
}

impl Hello {
    fn seal(mut self, keys: &MemberKeys) -> Result<Vec<u8>> {
        self.certificate = Bytes::copy_from_slice(keys.certificate.as_bytes());
        let hello = Bytes::from(self.encode_to_vec());
        let signature = keys.key.sign(HELLO_CONTEXT, &hello)?;
        Ok([MAGIC, &SignedHello { hello, signature }.encode_to_vec()].concat())
    }

    fn open(bytes: &[u8], keys: &MemberKeys) -> Result<(Self, KeyClaims)> {
        let signed = bytes.strip_prefix(MAGIC).context("it does not run with --consensus bft")?;
        let SignedHello { hello: encoded, signature } = Message::decode(signed)?;
        let hello = Self::decode(&*encoded)?;
        let certificate = KeyCertificate::from_bytes(&hello.certificate)?;
        let claims = keys.admit(&certificate).context("its key certificate is refused")?;
        claims.key.verify(HELLO_CONTEXT, &encoded, &signature).context("its hello is forged")?;
        Ok((hello, claims.clone()))
    }
}

/// The claims of the certificate in a hello, if this cluster's root has signed them, and whether
/// the member supports the feature level.
pub(crate) fn claims_on(hello: &[u8], keys: &MemberKeys) -> Result<(KeyClaims, bool)> {
    let (hello, claims) = Hello::open(hello, keys)?;
    Ok((claims, hello.level >= FEATURE_LEVEL.into()))
}

#[derive(Clone, PartialEq, Message)]
struct OriginRecord {
    #[prost(bytes = "bytes", tag = "1")]
    genesis: Bytes,
    #[prost(uint64, tag = "2")]
    id: u64,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    /// The peer URL of each member that a joining member has met.
    #[prost(btree_map = "uint64, string", tag = "4")]
    contacts: BTreeMap<u64, String>,
    /// The root and the cluster's name at the last start. With them the log's signed requests can
    /// be replayed without any key.
    #[prost(bytes = "vec", tag = "5")]
    root: Vec<u8>,
}

/// A member's genesis and id, which never change.
#[derive(Clone, Debug)]
pub struct BftOrigin {
    record: OriginRecord,
    pub(crate) genesis: bft::Genesis,
    /// As in [`GenesisRecord`].
    pub(crate) restored: Bytes,
    requires_signatures: bool,
}

impl BftOrigin {
    /// The origin in `directory`; `None` before the first start.
    ///
    /// # Errors
    /// It is damaged, of a later version, or of a member with another key.
    pub fn stored(directory: &BftDirectory, keys: &MemberKeys) -> Result<Option<Self>> {
        let Some(origin) = Self::read(directory)? else { return Ok(None) };
        ensure!(
            origin.record.key == keys.key.public_key().as_bytes(),
            "the directory belongs to a member with another --signing-key-file; to change a key, \
             add a member with the new one and remove this one"
        );
        Ok(Some(origin))
    }

    /// As [`Self::stored`], for any key.
    pub(crate) fn read(directory: &BftDirectory) -> Result<Option<Self>> {
        let Some(stored) = directory.stored_origin()? else { return Ok(None) };
        let record = stored.strip_prefix(MAGIC).context("the directory is of a later version")?;
        Self::new(OriginRecord::decode(record)?).map(Some)
    }

    /// Binds `directory` to this member permanently.
    ///
    /// # Errors
    /// The disk fails.
    pub fn store(&self, directory: &mut BftDirectory) -> Result<()> {
        directory.store_origin(&[MAGIC, &self.record.encode_to_vec()].concat())
    }

    /// The hash of the genesis.
    pub fn cluster_id(&self) -> u64 {
        self.genesis.cluster
    }

    /// The timeline of the cluster whose state `reader` reads. The initial members' nonces make the
    /// cluster's id random, so no member has to propose a number.
    pub(crate) fn timeline(&self, reader: &Reader, token: &str) -> Option<Timeline> {
        let restored = reader.restored_timeline().ok()?;
        Some(Timeline::begin(restored, self.cluster_id(), token, self.cluster_id()))
    }

    /// Whether the cluster was bootstrapped to take only signed changes.
    pub fn requires_signatures(&self) -> bool {
        self.requires_signatures
    }

    /// Stores the root of `keys`, unless it is stored already.
    pub(crate) fn note_root(
        &mut self,
        keys: &MemberKeys,
        directory: &mut BftDirectory,
    ) -> Result<()> {
        let root = Certificates::new(keys).encode();
        if self.record.root == root {
            return Ok(());
        }
        self.record.root = root;
        self.store(directory)
    }

    /// The root and the cluster's name at the last start.
    pub(crate) fn certificates(&self) -> Option<Certificates> {
        Certificates::decode(&self.record.root)
    }

    /// Gives a newly opened state machine what it needs to verify signed requests. A directory
    /// without a root is of an earlier release, and has run none.
    pub(crate) fn prepare(&self, machine: &mut Machine) {
        if self.lacks_nonce() {
            machine.require_nonce();
        }
        if let Some(certificates) = self.certificates() {
            let trust = Trust { genesis: self.genesis_hash(), certificates };
            machine.trust(trust, self.requires_signatures);
        }
    }

    /// The SHA-256 of the genesis, which clients sign.
    pub(crate) fn genesis_hash(&self) -> [u8; 32] {
        quorate_keys::signing::sha256(&[&self.record.genesis])
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.record.id
    }

    pub(crate) fn contacts(&self) -> &BTreeMap<u64, String> {
        &self.record.contacts
    }

    /// The hello of a member that is in `epoch`, which has these `members`.
    pub(crate) fn hello(
        &self,
        keys: &MemberKeys,
        started: Vec<u64>,
        epoch: u64,
        members: &[bft::Member],
    ) -> Result<Vec<u8>> {
        let hello = Hello {
            certificate: Bytes::new(),
            id: self.record.id,
            genesis: self.record.genesis.clone(),
            checkpoint_blocks: self.genesis.checkpoint_blocks,
            started,
            nonce: self.initial_member().map_or_default(|it| Listing::of(it).nonce),
            restored: self.restored.clone(),
            epoch,
            members: members.iter().map(|member| member.id).collect(),
            requires_signatures: self.requires_signatures,
            level: FEATURE_LEVEL.into(),
        };
        hello.seal(keys)
    }

    /// Whether `peer` has signed this hello, and says in it that an epoch after `epoch` lacks this
    /// member.
    pub(crate) fn is_removed_in(
        &self,
        hello: &[u8],
        keys: &MemberKeys,
        peer: &bft::Member,
        epoch: u64,
    ) -> bool {
        Hello::open(hello, keys).is_ok_and(|(hello, claims)| {
            peer.key == claims.key.as_bytes()
                && hello.genesis == self.record.genesis
                && hello.epoch > epoch
                && !hello.members.contains(&self.record.id)
        })
    }

    /// Whether an earlier cluster with the same keys has the same genesis, as with release 0.1.4.
    pub(crate) fn lacks_nonce(&self) -> bool {
        self.genesis.members.iter().all(|member| Listing::of(member).nonce.is_empty())
    }

    /// This member in the genesis, if it is an initial member.
    fn initial_member(&self) -> Option<&bft::Member> {
        self.genesis.members.iter().find(|member| member.key == self.record.key)
    }

    fn new(record: OriginRecord) -> Result<Self> {
        let GenesisRecord {
            members,
            checkpoint_blocks,
            checkpoint_bytes,
            restored,
            requires_signatures,
        } = Message::decode(&*record.genesis).context("the genesis is malformed")?;
        let member = |MemberRecord { id, key, info }| bft::Member { id, key, info };
        let members = members.into_iter().map(member).collect();
        let mut genesis = bft::Genesis::new(id_from(&record.genesis), members);
        (genesis.checkpoint_blocks, genesis.checkpoint_bytes) =
            (checkpoint_blocks, checkpoint_bytes);
        Ok(Self { record, genesis, restored, requires_signatures })
    }
}

/// Collects the hellos of the members that `--initial-cluster` names.
#[derive(Debug)]
pub struct BftBootstrap {
    keys: MemberKeys,
    joins: bool,
    checkpoint_blocks: u64,
    nonce: Bytes,
    /// As in [`GenesisRecord`].
    restored: Bytes,
    requires_signatures: bool,
    /// As in [`Hello`].
    level: u32,
    /// Each listed member's id as an initial member, and its peer URLs, by name.
    listed: BTreeMap<String, (u64, Vec<String>)>,
    hellos: BTreeMap<String, (Hello, KeyClaims)>,
}

impl BftBootstrap {
    /// The size of an initial member's nonce.
    pub const NONCE_BYTES: usize = 32;

    /// `nonce` is random, and stays the same until the origin is stored: the other initial members
    /// may use it at any time. `restored` is [`BftDirectory::restored`].
    ///
    /// # Errors
    /// `--initial-cluster` is invalid, or names too few members.
    pub fn new(
        config: &ServerConfig,
        keys: &MemberKeys,
        nonce: [u8; Self::NONCE_BYTES],
        restored: Option<bft::Hash>,
    ) -> Result<Self> {
        ensure!(
            restored.is_none() || !config.joins,
            "the directory holds a restored backup, which bootstraps a new cluster: a member that \
             joins needs an empty directory"
        );
        let members = identity(config)?.members.into_values();
        let listed: BTreeMap<_, _> = members.map(|it| (it.name, (it.id.0, it.peer_urls))).collect();
        ensure!(
            listed.len() >= MEMBERS_MIN + usize::from(config.joins),
            "--consensus bft needs at least {MEMBERS_MIN} members, and a joining one beside them: \
             --initial-cluster names {}",
            listed.len()
        );
        let keys = keys.clone();
        let checkpoint_blocks = config.snapshot_count.clamp(16, 4_096);
        Ok(Self {
            keys,
            joins: config.joins,
            checkpoint_blocks,
            nonce: Bytes::copy_from_slice(&nonce),
            restored: restored.into_iter().flatten().collect(),
            requires_signatures: false,
            level: if config.new_cluster_level >= FEATURE_LEVEL { FEATURE_LEVEL.into() } else { 0 },
            listed,
            hellos: BTreeMap::new(),
        })
    }

    /// Sets whether the new cluster takes only signed changes. All initial members must agree.
    #[must_use]
    pub fn requiring_signatures(self, requires_signatures: bool) -> Self {
        Self { requires_signatures, ..self }
    }

    /// This member's hello while it has no genesis.
    ///
    /// # Errors
    /// It cannot be signed.
    pub fn hello(&self) -> Result<Vec<u8>> {
        let nonce = self.nonce.clone();
        let restored = self.restored.clone();
        let Self { checkpoint_blocks, requires_signatures, level, .. } = *self;
        Hello { checkpoint_blocks, nonce, restored, requires_signatures, level, ..Hello::default() }
            .seal(&self.keys)
    }

    /// The name and the peer URL of each member to ask.
    pub fn others(&self) -> Vec<(String, String)> {
        let others = self.listed.iter().filter(|(name, _)| **name != self.keys.claims().member);
        others.filter_map(|(name, (_, urls))| Some((name.clone(), urls.first()?.clone()))).collect()
    }

    /// Adds the hello that the member `name` sent.
    ///
    /// # Errors
    /// The hello is invalid, is another member's, or has other settings.
    pub fn take(&mut self, name: &str, hello: &[u8]) -> Result<()> {
        let (hello, claims) = Hello::open(hello, &self.keys)?;
        ensure!(claims.member == name, "its key certificate is for {:?}", claims.member);
        let fits = if self.joins { Ok(()) } else { self.check_initial_member(&hello) };
        // Even so it may tell that the cluster exists.
        self.hellos.insert(name.to_owned(), (hello, claims));
        fits
    }

    fn check_initial_member(&self, hello: &Hello) -> Result<()> {
        let is_alike = hello.checkpoint_blocks == self.checkpoint_blocks;
        ensure!(is_alike, "it has another --snapshot-count");
        let is_alike = hello.requires_signatures == self.requires_signatures;
        ensure!(is_alike, "give --require-signed-requests to all initial members, or to none");
        ensure!(
            hello.nonce.len() == Self::NONCE_BYTES,
            "it adds no randomness to the genesis: all initial members need this release and new \
             directories"
        );
        ensure!(
            hello.restored == self.restored,
            "it begins with other data: restore the same backup with the same --bump-revision and \
             --enable-auth on all initial members, or on none"
        );
        Ok(())
    }

    /// The origin, once the hellos suffice.
    ///
    /// # Errors
    /// This member has served before, and has lost its votes with its directory.
    pub fn origin(&self) -> Result<Option<BftOrigin>> {
        let liars = liars_tolerated(self.listed.len() - usize::from(self.joins));
        let hellos = || self.hellos.values().map(|(hello, _)| hello);
        let is_agreed = |genesis: &&Bytes| {
            !genesis.is_empty()
                && hellos().filter(|hello| hello.genesis == *genesis).count() > liars
        };
        let all_fit = self.hellos.len() + 1 == self.listed.len()
            && hellos().all(|hello| self.check_initial_member(hello).is_ok());
        let genesis = match hellos().map(|hello| &hello.genesis).find(is_agreed) {
            Some(genesis) => genesis.clone(),
            None if !self.joins && all_fit => self.build(),
            None => return Ok(None),
        };
        let key = Bytes::copy_from_slice(self.keys.key.public_key().as_bytes());
        let record = OriginRecord { genesis, id: id_from(&key), key, ..OriginRecord::default() };
        let mut origin = BftOrigin::new(record)?;
        let initial_member = origin.initial_member().cloned();
        match &initial_member {
            Some(initial_member) => origin.record.id = initial_member.id,
            None if self.joins => {
                let contact = |(name, url)| Some((self.hellos.get(&name)?.0.id, url));
                origin.record.contacts = self.others().into_iter().filter_map(contact).collect();
            }
            None => bail!(
                "the cluster was bootstrapped without this member's key: a new member starts with \
                 --initial-cluster-state existing"
            ),
        }
        ensure!(
            hellos().filter(|hello| hello.started.contains(&origin.record.id)).count() <= liars,
            "this member has served before, and its directory is empty: it could contradict its \
             own votes. Add a member with a new name and key, then remove this one"
        );
        let is_own = |it| Listing::of(it).nonce == self.nonce && origin.restored == self.restored;
        ensure!(
            initial_member.as_ref().is_none_or(is_own),
            "the cluster was bootstrapped with another directory of this member. Put that back, or \
             add a member with a new name and key, then remove this one"
        );
        Ok(Some(origin))
    }

    fn build(&self) -> Bytes {
        // An initial member of an earlier release must build the same genesis.
        let level = self.hellos.values().map(|(hello, _)| hello.level).fold(self.level, u32::min);
        let member = |(name, (id, peer_urls)): (&String, &(u64, Vec<String>))| {
            let theirs = self.hellos.get(name).map(|(hello, claims)| (&hello.nonce, claims));
            let (nonce, claims) = theirs.unwrap_or((&self.nonce, self.keys.claims()));
            let listing = Listing {
                name: name.clone(),
                peer_urls: peer_urls.clone(),
                nonce: nonce.clone(),
                level,
            };
            let bft::Member { id, key, info } = listing.into_member(*id, claims.key.as_bytes());
            MemberRecord { id, key, info }
        };
        let members = self.listed.iter().map(member).collect();
        let checkpoint_blocks = self.checkpoint_blocks;
        let checkpoint_bytes = CHECKPOINT_BYTES;
        let restored = self.restored.clone();
        let requires_signatures = self.requires_signatures;
        GenesisRecord {
            members,
            checkpoint_blocks,
            checkpoint_bytes,
            restored,
            requires_signatures,
        }
        .encode_to_vec()
        .into()
    }
}
