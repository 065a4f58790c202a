//! The book's charts match what the cores do. `UPDATE_GOLDENFILES=1` redraws them; then reread the
//! text beside them.

use std::{env, fs, path::Path};

use quorate_sim::{chart::figure, core::play_lesson};

#[test]
fn the_charts_of_the_book_are_fresh() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/book/raft");
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let lessons: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|it| it == "txt")).collect();
    assert!(!lessons.is_empty());
    for lesson in lessons {
        let drawn = figure(&play_lesson(&fs::read_to_string(&lesson).unwrap()).unwrap());
        let chart = lesson.with_extension("svg");
        if env::var_os("UPDATE_GOLDENFILES").is_some() {
            fs::write(&chart, &drawn).unwrap();
        }
        assert!(
            fs::read_to_string(&chart).is_ok_and(|kept| kept == drawn),
            "{} is stale",
            chart.display()
        );
    }
}

#[test]
fn a_wrong_line_is_named() {
    for line in ["4 wake", "1 dance", "rest", "isolate 99"] {
        let error = play_lesson(&format!("# Wrong.\nvoters 3\n\n{line}")).unwrap_err();
        assert!(error.starts_with("line 4") && error.ends_with(line), "{error}");
    }
}
