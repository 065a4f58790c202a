//! The history's file: a header, and for each resolution a ring of fixed slots.
//!
//! A finished step is one small write in place, never synced. Each row has a checksum, so a torn or
//! damaged row costs that row. The layout is in `docs/formats/history.md`.

use quorate_sorted::SharedSort;

use super::{Resolution, Series, SeriesHistory, SeriesSample};

/// The step's number, 30 values, and the checksum.
const ROW_BYTES: usize = 128;
const _: () = assert!(4 + 4 * Series::COUNT + 4 <= ROW_BYTES);

impl SeriesHistory {
    /// The beginning of the file. Its last byte is the version.
    pub const FILE_HEADER: &[u8] = b"QRT-HST\x01";

    /// The size of the file when every slot is written.
    pub const FILE_BYTES: u64 = ROW_BYTES as u64
        * (1 + Resolution::Seconds5.steps()
            + Resolution::Minute.steps()
            + Resolution::Minutes10.steps());

    /// Reads a file, and counts its damaged rows, which are left out. `None`: it is no history of
    /// this version.
    pub fn decode(file: &[u8]) -> Option<(Self, usize)> {
        if !file.starts_with(Self::FILE_HEADER) {
            return None;
        }
        let mut history = Self::default();
        let mut damaged = 0;
        let mut slots = file.as_chunks::<ROW_BYTES>().0.iter().skip(1);
        for resolution in Resolution::ALL {
            let mut rows = Vec::new();
            for (slot, bytes) in (0..resolution.steps()).zip(&mut slots) {
                if *bytes == [0; ROW_BYTES] {
                    continue;
                }
                match decode_row(bytes).filter(|(step, _)| step % resolution.steps() == slot) {
                    Some(row) => rows.push(row),
                    None => damaged += 1,
                }
            }
            rows.shared_sort_by_key(|(step, _)| *step);
            history.ring_mut(resolution).rows = rows.into();
        }
        Some((history, damaged))
    }
}

/// A row, and its offset.
pub(super) fn encode_row(resolution: Resolution, step: u64, mean: &SeriesSample) -> (u64, Vec<u8>) {
    let finer = Resolution::ALL.into_iter().take_while(|other| *other != resolution);
    let slot = 1 + finer.map(Resolution::steps).sum::<u64>() + step % resolution.steps();
    let values = mean.0.into_iter().chain(std::iter::repeat(f32::NAN));
    let mut row = (step as u32).to_le_bytes().to_vec();
    row.extend(values.flat_map(f32::to_le_bytes).take(ROW_BYTES - 8));
    row.extend(crc32c::crc32c(&row).to_le_bytes());
    (slot * ROW_BYTES as u64, row)
}

fn decode_row(row: &[u8]) -> Option<(u64, SeriesSample)> {
    let (body, checksum) = row.split_last_chunk()?;
    let (step, values) = body.split_first_chunk()?;
    let values: Vec<_> = values.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
    (crc32c::crc32c(body) == u32::from_le_bytes(*checksum))
        .then(|| (u32::from_le_bytes(*step).into(), values.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_costs_its_row_and_a_foreign_file_is_refused() {
        let mut history = SeriesHistory::default();
        let mut file = SeriesHistory::FILE_HEADER.to_vec();
        file.resize(SeriesHistory::FILE_BYTES as usize, 0);
        assert!(file.len() < 3_000_000);
        for second in 0..8000 {
            let sample = SeriesSample::default().with(Series::Reads, second as f64);
            for (offset, row) in history.record(second * 1000, &sample) {
                file[offset as usize..][..ROW_BYTES].copy_from_slice(&row);
            }
        }
        let (read, damaged) = SeriesHistory::decode(&file).unwrap();
        assert_eq!(damaged, 0);
        for resolution in Resolution::ALL {
            let all = |it: &SeriesHistory| it.series(Series::Reads, resolution, 0, 8_000_000);
            assert_eq!(format!("{:?}", all(&read)), format!("{:?}", all(&history)));
        }
        file[3 * ROW_BYTES + 9] ^= 1;
        let (read, damaged) = SeriesHistory::decode(&file).unwrap();
        assert_eq!((damaged, read.rows(Resolution::Seconds5, 0).count()), (1, 1439));
        assert!(SeriesHistory::decode(&file[..200]).is_some());
        assert!(SeriesHistory::decode(&file[1..]).is_none());
    }
}
