//! Delta debugging (Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input",
//! 2002).

/// Removes runs of `items`, first halves and then ever shorter ones, until no single item can be
/// removed. `fails` returns `None` if a candidate passes. Otherwise it returns the list to continue
/// with: the candidate, or a part of it.
pub fn minimise<T: Clone>(items: Vec<T>, mut fails: impl FnMut(&[T]) -> Option<Vec<T>>) -> Vec<T> {
    let mut items = items;
    let mut size = items.len().div_ceil(2).max(1);
    while !items.is_empty() {
        let before = items.len();
        let mut end = items.len();
        // Backwards, so that the items after the failure are removed first.
        while end > 0 {
            let start = end.saturating_sub(size);
            let rest: Vec<T> =
                items.iter().take(start).chain(items.iter().skip(end)).cloned().collect();
            if let Some(fewer) = fails(&rest) {
                items = fewer;
            }
            end = start.min(items.len());
        }
        if size == 1 && items.len() == before {
            break;
        }
        size = (size / 2).max(1);
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_needed_items_remain() {
        let left = minimise((0..1000).collect(), |some: &[u32]| {
            (some.contains(&7) && some.contains(&901)).then(|| some.to_vec())
        });
        assert_eq!(left, [7, 901]);
        assert!(minimise(vec![1, 2, 3], |some| Some(some.to_vec())).is_empty());
    }
}
