//! Each runbook, stopped before each step and run again. Files hold the name of their member.

use std::cell::Cell;

use super::*;

const FILES: [&str; 4] = ["wal/1.wal", "state/state", "members", "identity"];

fn write_member(dir: &Path, name: &str) {
    for file in FILES {
        let path = dir.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }
}

/// The content of each of [`FILES`]; `-` for a missing one.
fn read_member(dir: &Path) -> String {
    FILES.map(|file| fs::read_to_string(dir.join(file)).unwrap_or("-".into())).join(" ")
}

fn arranged(dir: &Path, name: &str) {
    write_member(dir, name);
    arrange(dir).unwrap();
}

/// Puts the `member/` of another data directory in place.
fn swap_in(dir: &Path, name: &str) {
    let beside = tempfile::tempdir_in(dir.parent().unwrap()).unwrap();
    arranged(beside.path(), name);
    if dir.join(MEMBER).exists() {
        fs::remove_dir_all(dir.join(MEMBER)).unwrap();
    }
    fs::rename(beside.path().join(MEMBER), dir.join(MEMBER)).unwrap();
}

/// As release 0.1.3 rewrites a file: the rename replaces the link.
fn rewrite(dir: &Path, file: &str, content: &str) {
    fs::write(dir.join("draft"), content).unwrap();
    fs::rename(dir.join("draft"), dir.join(file)).unwrap();
}

/// After `prepare`, the home and any links show `served`, and the superseded files are `kept`.
#[track_caller]
fn check(prepare: impl Fn(&Path), served: &str, kept: Option<(&str, &str)>) {
    for steps in 0..100_u32 {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data");
        prepare(&dir);
        // The flags are checked before the directory is arranged.
        assert_eq!(holds_member(&dir), !served.ends_with('-'));
        let left = Cell::new(steps);
        let before_step = || left.get().checked_sub(1).map(|it| left.set(it));
        let before_step = || before_step().ok_or(io::Error::other("crash"));
        let first = Layout { dir: &dir, before_step: &before_step }.arrange();
        let home = arrange(&dir).unwrap();
        assert_eq!(read_member(&home), served, "after {steps} steps");
        let is_guarded = dir.join(LINKS_GUARD).is_dir();
        assert_eq!(read_member(&dir), if is_guarded { "- - - -" } else { served });
        assert_ne!(Layout::of(&dir).has_links(), is_guarded);
        assert_eq!(read_member(&locate(&dir).unwrap()), served);
        if let Some((path, content)) = kept {
            assert_eq!(read_member(&dir.join(path)), content, "after {steps} steps");
        }
        let exists = ["superseded-1", "superseded-2"].map(|name| dir.join(name).exists());
        assert_eq!(exists, [kept.is_some(), false], "after {steps} steps");
        if first.is_ok() {
            return;
        }
    }
    panic!("it never finishes");
}

#[test]
fn flat_directory_moves_into_member() {
    check(|dir| write_member(dir, "a"), "a a a a", None);
    let imported = |dir: &Path| {
        write_member(dir, "a");
        fs::write(dir.join(MEMBER), "note").unwrap();
    };
    check(imported, "a a a a", None);
    check(|_| {}, "- - - -", None);
}

#[test]
fn swapped_member_is_served() {
    let swapped = |dir: &Path| {
        arranged(dir, "a");
        swap_in(dir, "b");
    };
    check(swapped, "b b b b", None);
    let only_member = |dir: &Path| {
        fs::create_dir(dir).unwrap();
        swap_in(dir, "b");
    };
    check(only_member, "b b b b", None);
    let only_home = |dir: &Path| {
        let beside = dir.with_file_name("beside");
        arranged(dir, "a");
        arranged(&beside, "b");
        fs::remove_dir_all(dir.join(HOME)).unwrap();
        fs::rename(beside.join(HOME), dir.join(HOME)).unwrap();
    };
    check(only_home, "b b b b", None);
}

#[test]
fn member_moved_beside_flat_files_supersedes_them() {
    let prepare = |dir: &Path| {
        write_member(dir, "a");
        swap_in(dir, "b");
    };
    check(prepare, "b b b b", Some(("superseded-1", "a a a a")));
}

#[test]
fn member_moved_away_leaves_an_empty_directory_and_can_return() {
    let away = |dir: &Path| {
        arranged(dir, "a");
        fs::rename(dir.join(MEMBER), dir.join("member.bak")).unwrap();
        assert!(!holds_member(dir));
        assert_eq!(read_member(&locate(&dir.join("member.bak")).unwrap()), "a a a a");
    };
    check(away, "- - - -", None);
    let back = |dir: &Path| {
        away(dir);
        write_member(&arrange(dir).unwrap(), "b");
        fs::remove_dir_all(dir.join(MEMBER)).unwrap();
        fs::rename(dir.join("member.bak"), dir.join(MEMBER)).unwrap();
    };
    check(back, "a a a a", None);
}

#[test]
fn deleting_snap_and_wal_wipes_the_member() {
    let without = |guards: &'static [&str]| {
        move |dir: &Path| {
            arranged(dir, "a");
            for guard in guards {
                fs::remove_file(dir.join(guard)).unwrap();
            }
        }
    };
    check(without(&GUARDS), "- - - -", Some(("superseded-1/quorate", "a a a a")));
    check(without(&["member/wal"]), "a a a a", None);
}

#[test]
fn damaged_guard_names_a_remedy_that_keeps_the_member() {
    let root = tempfile::tempdir().unwrap();
    arranged(root.path(), "a");
    let guard = root.path().join(GUARDS[0]);
    let mut content = fs::read(&guard).unwrap();
    *content.iter_mut().nth_back(3).unwrap() ^= 1;
    fs::write(&guard, content).unwrap();
    assert!(arrange(root.path()).unwrap_err().to_string().contains("remove it alone"));
    fs::remove_file(guard).unwrap();
    assert_eq!(read_member(&arrange(root.path()).unwrap()), "a a a a");
}

#[test]
fn snap_and_wal_without_their_data_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let [used, empty, source] = ["used", "empty", "source"].map(|name| root.path().join(name));
    arranged(&used, "a");
    arranged(&source, "b");
    fs::create_dir_all(empty.join(MEMBER)).unwrap();
    for dir in [&used, &empty] {
        for guard in GUARDS {
            fs::copy(source.join(guard), dir.join(guard)).unwrap();
        }
        assert!(arrange(dir).unwrap_err().to_string().contains("came without its member/quorate"));
    }
    assert_eq!(read_member(&used), "a a a a");
    // As a restore into that directory leaves it.
    write_member(&empty, "c");
    for _ in 0..2 {
        assert_eq!(read_member(&arrange(&empty).unwrap()), "c c c c");
    }
}

#[test]
fn entries_are_found_where_a_start_would_take_them() {
    let root = tempfile::tempdir().unwrap();
    let [flat, bare, linked] = ["flat", "bare", "linked"].map(|name| root.path().join(name));
    let identity = |dir: &Path| fs::read_to_string(find(dir, IDENTITY)).unwrap();
    write_member(&flat, "a");
    assert_eq!(identity(&flat), "a");
    swap_in(&flat, "b");
    assert_eq!(identity(&flat), "b");
    fs::create_dir(&bare).unwrap();
    swap_in(&bare, "c");
    assert_eq!([identity(&bare), identity(&bare.join(MEMBER))], ["c", "c"]);
    arranged(&linked, "d");
    assert_eq!(identity(&linked), "d");
    rewrite(&linked, IDENTITY, "new");
    assert_eq!(identity(&linked), "new");
}

#[test]
fn files_written_after_a_rollback_count_only_for_their_member() {
    let rolled_back = |dir: &Path| {
        arranged(dir, "a");
        rewrite(dir, IDENTITY, "new");
    };
    check(rolled_back, "a a a new", None);
    let kept = Some(("superseded-1", "- - - new"));
    let swapped = |dir: &Path| {
        rolled_back(dir);
        swap_in(dir, "b");
    };
    check(swapped, "b b b b", kept);
    let removed = |dir: &Path| {
        rolled_back(dir);
        fs::remove_dir_all(dir.join(MEMBER)).unwrap();
    };
    check(removed, "- - - -", kept);
}

#[test]
fn copy_that_followed_the_links_is_served_from_its_top() {
    let prepare = |dir: &Path| {
        arranged(dir, "a");
        linked().for_each(|name| fs::remove_file(dir.join(name)).unwrap());
        write_member(dir, "new");
    };
    check(prepare, "new new new new", Some(("superseded-1", "- - - -")));
}

#[test]
fn log_on_another_disk_stays_there() {
    let prepare = |dir: &Path| {
        write_member(dir, "a");
        fs::rename(dir.join("wal"), dir.join("../disk")).unwrap();
        symlink("../disk", dir.join("wal")).unwrap();
    };
    check(prepare, "a a a a", None);
    let finalized = |dir: &Path| {
        prepare(dir);
        arrange(dir).unwrap();
        follow_feature_level(dir, 4).unwrap();
    };
    check(finalized, "a a a a", None);
}

fn links_in(dir: &Path) -> Vec<&'static str> {
    ENTRIES.into_iter().filter(|name| dir.join(name).is_symlink()).collect()
}

fn unlinked(dir: &Path, name: &str) {
    arranged(dir, name);
    follow_feature_level(dir, 4).unwrap();
}

#[test]
fn links_follow_the_feature_level_across_a_crash_at_any_step() {
    for (from, to, links) in [(3, 4, 0), (4, 3, 5)] {
        let is_finished = |steps: u32| {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path();
            arranged(dir, "a");
            follow_feature_level(dir, from).unwrap();
            let left = Cell::new(steps);
            let before_step = || left.get().checked_sub(1).map(|it| left.set(it));
            let before_step = || before_step().ok_or(io::Error::other("crash"));
            let first = Layout { dir, before_step: &before_step }.follow_feature_level(to);
            let found = links_in(dir);
            assert!(found.len() == 5 || dir.join(LINKS_GUARD).is_dir(), "0.1.3 would start anew");
            assert!(found.is_empty() || found.iter().any(|it| dir.join(it).is_dir()), "{found:?}");
            assert_eq!(read_member(&arrange(dir).unwrap()), "a a a a");
            follow_feature_level(dir, to).unwrap();
            assert_eq!(links_in(dir).len(), links);
            assert_eq!(dir.join(LINKS_GUARD).exists(), links == 0);
            assert!(!dir.join("superseded-1").exists());
            first.is_ok()
        };
        assert!((0..100).any(is_finished));
    }
}

#[test]
fn links_do_not_return_at_a_start() {
    let root = tempfile::tempdir().unwrap();
    let [new, used] = ["new", "used"].map(|name| root.path().join(name));
    arranged(&used, "a");
    fs::write(used.join(LINKS_GUARD), "a draft").unwrap();
    follow_feature_level(&used, 4).unwrap();
    for dir in [&new, &used] {
        arrange(dir).unwrap();
        assert!(links_in(dir).is_empty() && dir.join(LINKS_GUARD).is_dir());
    }
}

#[test]
fn files_beside_a_member_without_links_never_replace_it() {
    let prepare = |dir: &Path| {
        unlinked(dir, "a");
        write_member(dir, "empty");
    };
    check(prepare, "a a a a", Some(("superseded-1", "empty empty empty empty")));
}

#[test]
fn member_without_links_is_swapped_and_removed_like_any_other() {
    let only_home = |dir: &Path| {
        let beside = dir.with_file_name("beside");
        unlinked(dir, "a");
        unlinked(&beside, "b");
        fs::remove_dir_all(dir.join(HOME)).unwrap();
        fs::rename(beside.join(HOME), dir.join(HOME)).unwrap();
    };
    check(only_home, "b b b b", None);
    let removed = |dir: &Path| {
        unlinked(dir, "a");
        fs::remove_dir_all(dir.join(MEMBER)).unwrap();
    };
    check(removed, "- - - -", None);
}

#[test]
fn restore_passes_the_guard_of_a_removed_member_but_no_flat_member() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    let restored = || {
        let members = crate::flags::first_members("m", "http://localhost:2380", None).unwrap();
        let identity = quorate_etcd_disk::identity::initial_identity("m", &members, "t").unwrap();
        crate::progress::stages::follow(|meter| {
            let disk = Arc::new(RealVfs) as _;
            restore(&disk, dir, NewMember::new(identity), |engine| Ok(Store::open(engine)?), meter)
        })
    };
    unlinked(dir, "a");
    fs::remove_dir_all(dir.join(MEMBER)).unwrap();
    write_member(dir, "b");
    assert!(format!("{:#}", restored().map(drop).unwrap_err()).contains("holds a member"));
    fs::remove_file(dir.join(IDENTITY)).unwrap();
    restored().unwrap();
    assert!(holds_member(dir) && links_in(dir).is_empty());
    assert_eq!(read_member(&dir.join("superseded-1")), "b b b -");
}

#[test]
fn directory_in_use_is_not_moved() {
    let root = tempfile::tempdir().unwrap();
    write_member(root.path(), "a");
    let _held = RealVfs.lock(&root.path().join("wal").join(LOCK)).unwrap();
    for refused in [arrange(root.path()).map(drop), vacate(root.path(), &[])] {
        assert!(refused.unwrap_err().to_string().contains("in use by another process"));
    }
    assert!(is_flat_member(root.path()));
}

#[test]
fn vacating_keeps_the_member_and_removes_the_links() {
    let root = tempfile::tempdir().unwrap();
    arranged(root.path(), "a");
    vacate(root.path(), &[]).unwrap();
    assert_eq!(read_member(&root.path().join("superseded-1/quorate")), "a a a a");
    assert!(!Layout::of(root.path()).has_links());
}

#[test]
fn restore_leaves_a_joined_store_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join(JOINED_STORE_DIR)).unwrap();
    let members = crate::flags::first_members("m", "http://localhost:2380", None).unwrap();
    let identity = quorate_etcd_disk::identity::initial_identity("m", &members, "t").unwrap();
    let load = |_| bail!("the backup was read");
    let outcome = crate::progress::stages::follow(|meter| {
        restore(&(Arc::new(RealVfs) as _), dir.path(), NewMember::new(identity), load, meter)
    });
    let error = outcome.map(drop).unwrap_err().to_string();
    assert!(error.contains("holds a store that is not a member"), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
