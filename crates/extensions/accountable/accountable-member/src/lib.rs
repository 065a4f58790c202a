//! Accountable mode in an etcd member: [`ACCOUNT_MODE`] implements the
//! [port](quorate_etcd_server::account) of `quorate-etcd-server`.
//!
//! | Module | Topic |
//! |---|---|
//! | `handle` | [`AccountHandle`]: the entry points for the accountant |
//! | `checks` | the port's checks of handshakes, calls and clients' commands |
//! | `chain` | the hash chain over applied entries, and the key registry |
//! | `screen` | what a member refuses of its peers |
//! | `account` | the state that all of them share |
//!
//! Left out: the accountant, which signs and judges (`quorate-accountable`), and its thread.

mod account;
mod chain;
mod checks;
mod handle;
mod screen;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorate_accountable::{PACKET_TAG, RegistryChange};
use quorate_etcd_server::account::{ACCOUNT_PACKET_TAG, AccountMode, AccountedMember, OpenAccount};

use self::{account::AccountLink, chain::Chain, screen::Screen};
pub use self::{
    account::ChainObserver, handle::AccountHandle, screen::ACCOUNTABLE_REQUEST_BYTES_MAX,
};

const _: () = assert!(PACKET_TAG == ACCOUNT_PACKET_TAG, "a plain member answers this tag");

/// The value for [`ServerConfig::account_mode`](quorate_etcd_server::ServerConfig::account_mode).
pub const ACCOUNT_MODE: &AccountMode = &AccountMode {
    version_of: screen::commands::version_of,
    fixes_mode: |change| RegistryChange::decode(change).is_ok(),
    open,
};

fn open(member: AccountedMember) -> anyhow::Result<OpenAccount> {
    let account = Arc::new(AccountLink::new(member)?);
    let chain = Chain::load(Arc::clone(&account), &account.member.state.reader())?;
    Ok(OpenAccount { screen: Arc::new(Screen::new(&account)), chain: Box::new(chain), account })
}
