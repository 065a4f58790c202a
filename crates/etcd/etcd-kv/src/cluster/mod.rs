//! The cluster's own records beside the keys: members, stores, alarms, settings, the feature
//! level, and the timeline and the protections that a backup carries.

pub(crate) mod account;
pub(crate) mod alarm;
pub(crate) mod feature_level;
pub(crate) mod member;
pub(crate) mod member_info;
pub(crate) mod protections;
pub(crate) mod setting_declarations;
pub(crate) mod settings;
pub(crate) mod storage_settings;
pub(crate) mod store_table;
pub(crate) mod timeline;
pub(crate) mod unfinished_restore;
