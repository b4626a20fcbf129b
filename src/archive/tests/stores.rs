//! Targets that refuse or lose objects, shared directories, and clocks that jump.

use std::os::unix::fs::PermissionsExt as _;

use super::*;
use crate::archive::retention::oldest_retained_ms;

const DAY_MS: u64 = 86_400_000;

impl Fixture {
    fn path(&self, object: &str) -> PathBuf {
        self.dir.path().join(CLUSTER.to_string()).join(object)
    }
}

#[test]
fn an_archive_continues_and_expires_while_its_head_is_refused() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    let head = fixture.path("head");
    let stale = fs::read(&head).unwrap();
    fs::remove_file(&head).and_then(|()| fs::create_dir(&head)).unwrap();
    append(&mut writer, 3);
    fixture.add_base(&mut writer);
    append(&mut writer, 9);
    fixture.expire(&mut writer, 4_000);
    assert!(writer.head_failure().is_some());

    fs::remove_dir(&head).and_then(|()| fs::write(&head, stale)).unwrap();
    assert_eq!((fixture.windows(), fixture.problems()), (vec![[1, 3, 9]], vec![]));
    let mut next = fixture.writer();
    next.record().unwrap();
    assert_eq!(next.latest(), writer.latest(), "a stale head costs no segment");

    writer.write_head();
    assert_eq!((writer.head_failure(), writer.head_due(true)), (None, None));
}

#[test]
fn objects_follow_the_group_permissions_of_the_target() {
    let mode = |path: &std::path::Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    for (root, directory, file) in [(0o2770, 0o2770, 0o640), (0o700, 0o700, 0o600), (0o1777, 0o775, 0o640)] {
        let fixture = Fixture::new();
        fs::set_permissions(fixture.dir.path(), fs::Permissions::from_mode(root)).unwrap();
        append(&mut fixture.begun(1, false), UPGRADE_AT);
        for path in fixture.files() {
            assert_eq!((mode(path.parent().unwrap()), mode(&path)), (directory, file), "{path:?}");
        }
    }
}

#[test]
fn a_check_finds_each_loss_that_prevents_a_restore() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    let base = writer.header().unwrap().base.unwrap();
    let mut unneeded = fixture.files();
    unneeded.retain(|file| !file.ends_with(base.name.path()));
    [3, 6, 9].into_iter().for_each(|last| append(&mut writer, last));

    let can_restore = || fixture.archive.can_restore(&base, Index(9)).unwrap();
    for file in fixture.files() {
        let intact = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(can_restore(), unneeded.contains(&file), "without {file:?}");
        if !file.starts_with(fixture.path("components")) {
            fs::write(&file, &intact[1..]).unwrap();
            assert_eq!(can_restore(), unneeded.contains(&file), "with a part of {file:?}");
        }
        fs::write(&file, intact).unwrap();
    }
}

#[test]
fn a_probe_needs_the_leaders_base_and_leaves_nothing() {
    let fixture = Fixture::new();
    fixture.begun(3, false);
    let count = fixture.files().len();
    fixture.archive.probe(Index(3), "a").unwrap();
    assert_eq!(fixture.files().len(), count);
    assert!(fixture.archive.probe(Index(4), "a").unwrap_err().to_string().contains("not the same storage"));
}

#[test]
fn a_jump_of_time_counts_towards_the_retention_only_after_a_day() {
    let oldest_day = |later_days: &[u64], now_ms| {
        let archived_ms = (10..=20).chain(later_days.iter().copied()).map(|day| day * DAY_MS);
        oldest_retained_ms(archived_ms, now_ms, 7 * DAY_MS) / DAY_MS
    };
    assert_eq!(oldest_day(&[], 50 * DAY_MS), 13, "at the start with a wrong clock");
    assert_eq!(oldest_day(&[50], 51 * DAY_MS - 1), 13, "with a base of that time");
    assert_eq!(oldest_day(&[50], 22 * DAY_MS), 13, "after the clock was corrected");
    assert_eq!(oldest_day(&[50], 51 * DAY_MS), 43, "it was a pause after all");
}
