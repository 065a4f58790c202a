//! The engines' part of `/metrics`. `docs/book/metrics.md` lists the families.

use quorate_lsm::{LevelStats, LsmMonitor, LsmStats};
use quorate_rpc::metrics::MetricsPage;

/// A name behind `quorate_engine_`, its help, and its value.
type Family<T> = (&'static str, &'static str, fn(&T) -> u64);

const OF_ENGINE: &[Family<LsmStats>] = &[
    ("format", "The version of the file format that the engine writes.", |it| u64::from(it.format)),
    ("files", "Table files.", |it| it.files),
    ("disk_bytes", "The size of the table files.", |it| it.disk_bytes),
    ("data_bytes", "Keys and values in files, uncompressed.", |it| it.data_bytes),
    ("garbage_bytes", "Deleted or overwritten data, estimated.", |it| it.garbage_bytes),
    ("retained_bytes", "Replaced files that readers hold.", |it| it.retained_bytes),
    ("open_files", "Table files that are open for reading.", |it| it.open_files),
    ("cached_bytes", "Memory that the block cache holds.", |it| it.cached_bytes),
    ("damaged_ranges", "Key ranges with known damage.", |it| it.damaged_ranges),
    ("cache_hits_total", "Blocks found in the cache.", |it| it.cache_hits),
    ("cache_misses_total", "Blocks not found in the cache.", |it| it.cache_misses),
    ("file_opens_total", "Openings of table files for reading.", |it| it.file_opens),
    ("read_bytes_total", "Bytes read from table files.", |it| it.read_bytes),
    ("written_bytes_total", "Bytes written to all files.", |it| it.written_bytes),
    ("compacted_bytes_total", "Bytes that compaction wrote.", |it| it.compacted_bytes),
    ("manifest_bytes_total", "Bytes written to manifests.", |it| it.manifest_bytes),
    ("flushes_total", "Flushes of the memtable.", |it| it.flushes),
    ("compactions_total", "Steps of compaction.", |it| it.compactions),
    ("stalls_total", "Commits that waited for a flush or compaction.", |it| it.stalls),
    ("scrubbed_bytes_total", "Bytes that the scrub verified.", |it| it.scrubbed_bytes),
];

const OF_LEVEL: &[Family<LevelStats>] = &[
    ("level_bytes", "The size of a level of a table.", |it| it.bytes),
    ("level_runs", "Sorted runs in a level of a table.", |it| it.runs as u64),
    ("level_deletions", "Tombstones in a level of a table.", |it| it.deletions),
];

/// Writes the families, with samples for the engines that are running.
pub(super) fn write(page: &mut MetricsPage, engines: &[(&str, LsmMonitor)]) {
    let running: Vec<_> = engines.iter().filter_map(|it| Some((it.0, it.1.stats()?))).collect();
    let mut wholes = Vec::new();
    let mut levels = Vec::new();
    for (engine, stats) in &running {
        wholes.push((format!(r#"engine="{engine}""#), stats));
        for it @ LevelStats { table, level, .. } in &stats.levels {
            levels.push((format!(r#"engine="{engine}",level="{level}",table="{}""#, table.0), it));
        }
    }
    write_families(page, OF_ENGINE, &wholes);
    write_families(page, OF_LEVEL, &levels);
}

fn write_families<T>(page: &mut MetricsPage, families: &[Family<T>], samples: &[(String, &T)]) {
    for (name, help, value) in families {
        let name = format!("quorate_engine_{name}");
        page.family(&name, help, if name.ends_with("_total") { "counter" } else { "gauge" });
        for (labels, stats) in samples {
            page.sample(&name, labels, value(stats));
        }
    }
}
