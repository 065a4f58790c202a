//! One parent with many sites. Each owns a prefix and writes in every round, and all cache one
//! prefix that the parent changes in every round.

use quorate_sites::{KeyWrite, SiteChange, parent};

use crate::cluster::{Cluster, about, grant};

const ROUNDS: u64 = 20;

/// The number of rows that the parent reads and writes, from the first enrolment to the last round.
pub(crate) fn rows_touched(sites: u32) -> Result<u64, String> {
    let mut parent = Cluster::default();
    let mut all = Vec::new();
    for name in (0..sites).map(|number| format!("s{number}")) {
        let mut site = Cluster::site_of(&mut parent, &name, 1);
        parent.apply(1, grant(format!("{name}/"), &name, 60_000));
        parent.apply(1, SiteChange::Share(about("config/", &name)));
        (0..2).for_each(|_| site.sync(&mut parent, 1));
        all.push((name, site));
    }
    for round in 1..=ROUNDS {
        let now_ms = round * 1_000;
        let value = round.to_string();
        let put = |key: String| KeyWrite::put(key, value.clone());
        parent.change(put("config/k".to_owned()), now_ms).map_err(|error| error.to_string())?;
        for (name, site) in &mut all {
            let key = format!("{name}/{round}");
            site.change(put(key.clone()), now_ms).map_err(|error| format!("{name}: {error}"))?;
            site.sync(&mut parent, now_ms);
            let found = [parent.get(key.as_bytes()), site.get(b"config/k")];
            if found.iter().any(|found| found.as_deref() != Some(value.as_bytes())) {
                return Err(format!("site {name} and its parent differ in round {round}"));
            }
        }
        if parent::has_expired_grants(&parent, now_ms) {
            return Err("a grant that is renewed has expired".to_owned());
        }
    }
    Ok(parent.touched.get())
}
