//! Commands with `--match`.

use super::Fleet;
use crate::harness::KV;

#[test]
fn one_command_works_on_all_clusters_that_match() {
    let mut fleet = Fleet::prepare("ab");
    let vault = fleet.nodes.folder().join("vault");
    std::fs::create_dir(&vault).unwrap();
    (0..2).for_each(|number| fleet.start_node(number, &format!("archive_targets.vault = '{}'", vault.display())));
    fleet.until_up(2);
    for name in ["t-1", "t-2", "t-3", "other"] {
        fleet.run(&format!("create {name} --replicas 1 --backend kv"));
    }
    fleet.fail(5, "settings --match none-*");

    assert!(fleet.run("settings --match t-? --max-sessions 77").ends_with("done for 3 of 3 clusters"));
    assert!(fleet.run("settings t-2").contains(" 77") && !fleet.run("settings other").contains(" 77"));
    fleet.run("archive on --match t-*");
    assert_eq!(fleet.run("archive status --match t-* --json").matches(r#""name":"t-"#).count(), 3);

    let dir = fleet.nodes.folder().join("backups");
    fleet.run(&format!("backup --match t-* --dir {}", dir.display()));
    assert_eq!(dir.read_dir().unwrap().count(), 3);
    fleet.run(&format!("backup check {}", dir.join("t-3.backup").display()));

    // A counter cannot take over the state of a key-value store. Without trials, the first wave finds that out.
    fleet.run("kv put t-1 key value");
    let refused = fleet.fail(1, "upgrade --match t-* --backend counter --pause-ms 0");
    assert!(refused.contains("cannot be upgraded, so no cluster was"), "{refused}");
    let stopped = fleet.fail(3, "upgrade --match t-* --backend counter --pause-ms 0 --skip-trial");
    assert!(stopped.contains("done for 0 of 3 clusters; t-1 failed"), "{stopped}");

    let upgrade = format!("upgrade --match t-* --backend {} --pause-ms 0", fleet.variant_of(KV, b'x'));
    let report = fleet.run(&upgrade);
    assert!(report.contains("wave 3 of 3") && report.ends_with("done for 3 of 3 clusters"), "{report}");
    assert!(fleet.run(&upgrade).starts_with("0 of 3 clusters run another component"));

    // A cluster that is down is reported, and not left out.
    fleet.nodes.kill(1);
    assert!(fleet.fail(3, "settings --match * --timeout-ms 2s").contains("done for 2 of 4 clusters"));
    assert!(fleet.fail(3, "list").contains("the list lacks"));
    let listed = String::from_utf8(fleet.attempt("list").stdout).unwrap();
    let running = ["t-1", "t-2", "t-3"].into_iter().find(|name| listed.contains(&format!("{name}@"))).unwrap();
    let dry_run = format!("upgrade --match {running} --backend {} --dry-run", fleet.variant_of(KV, b'x'));
    assert!(fleet.fail(0, &dry_run).contains("taken from its last answer"));

    // The node comes back without its archive target.
    fleet.start_node(1, "");
    fleet.until_up(2);
    assert!(fleet.fail(3, "archive status --match t-*").contains("its uploads fail"));
    let warnings = fleet.fail(0, &format!("drain {} --dry-run", fleet.address(0)));
    assert!(warnings.contains("will lack the archive target 'vault'"), "{warnings}");
}
