//! The versions of keys, as applying and reading find them: by key in the index, and by revision
//! in the history.

pub(crate) mod change_search;
mod deleted_keys;
pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod index;
mod pair_fields;
pub(crate) mod read_view;
