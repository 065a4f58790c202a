//! A log storage in memory.

use std::{collections::BTreeMap, fmt, ops::Range, sync::Arc};

use parking_lot::Mutex;

use super::{LogChange, LogStorage};
use crate::BoxError;

/// A [`LogStorage`] in memory, for tests. Clones share their content, so a member can restart
/// within a process. A member that has lost its log does not start, and must be replaced.
///
/// ```
/// # fn with_memory_log(config: quorate::Config) -> quorate::Config {
/// let log = quorate::MemoryLog::default();
/// config.log_storage(move || Ok(log.clone()))
/// # }
/// ```
#[derive(Clone, Default)]
pub struct MemoryLog(Arc<Mutex<Content>>);

#[derive(Default)]
struct Content {
    entries: BTreeMap<(u64, u64), Vec<u8>>,
    values: BTreeMap<String, Vec<u8>>,
}

impl fmt::Debug for MemoryLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryLog").field("entries", &self.0.lock().entries.len()).finish()
    }
}

impl LogStorage for MemoryLog {
    fn write(&mut self, changes: Vec<LogChange>) -> Result<(), BoxError> {
        let content = &mut *self.0.lock();
        for change in changes {
            match change {
                LogChange::Append { group, first, entries } => {
                    content.entries.extend((first..).map(|index| (group, index)).zip(entries));
                }
                LogChange::Delete { group, indexes } => {
                    let keys = (group, indexes.start)..(group, indexes.end);
                    content.entries.extract_if(keys, |_, _| true).for_each(drop);
                }
                LogChange::Set { name, value: Some(value) } => {
                    content.values.insert(name, value);
                }
                LogChange::Set { name, value: None } => {
                    content.values.remove(&name);
                }
            }
        }
        Ok(())
    }

    fn read(
        &mut self,
        group: u64,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Vec<u8>>, BoxError> {
        let content = self.0.lock();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (key, entry) in content.entries.range((group, indexes.start)..) {
            if *key >= (group, indexes.end) || bytes >= bytes_max {
                break;
            }
            bytes += entry.len();
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn values(&mut self) -> Result<Vec<(String, Vec<u8>)>, BoxError> {
        Ok(self.0.lock().values.clone().into_iter().collect())
    }
}
