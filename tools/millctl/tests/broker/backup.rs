//! The procedure of `docs/backup.md` for a standalone broker.

use std::fs;

use serde_json::Value;

use crate::support::{TestBroker, copy_directory};

fn run(broker: &TestBroker, command: &str, input: &str) -> String {
    let args: Vec<_> = command.split(' ').collect();
    String::from_utf8(broker.ok(&args, input.as_bytes())).unwrap()
}

#[test]
fn a_broker_with_two_directories_returns_to_its_backup() {
    for is_snapshot in [false, true] {
        let (second, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let log_dirs = ["a", "b"].map(|it| second.path().join(it));
        let list = format!("{},{}", log_dirs[0].display(), log_dirs[1].display());
        let mut broker = TestBroker::start_with(&["--journal", "on", "--data-dirs", &list]);
        let directories = [broker.data_dir(), &log_dirs[0], &log_dirs[1]].map(|it| it.to_owned());
        let backup = |number: usize| backups.path().join(number.to_string());
        run(&broker, "topic create orders --partitions 2", "");
        run(&broker, "produce orders --partition 0", "a\nb\n");
        assert_eq!(run(&broker, "consume orders --group billing", ""), "a\nb\n");
        run(&broker, "produce orders --partition 1", "c\n");
        // A snapshot has the state that a killed broker leaves.
        match is_snapshot {
            true => broker.kill(),
            false => broker.stop(),
        }
        for (number, directory) in directories.iter().enumerate() {
            copy_directory(directory, &backup(number));
        }

        broker.restart();
        run(&broker, "produce orders --partition 1", "lost\n");
        run(&broker, "consume orders --group billing", "");
        run(&broker, "topic delete orders", "");
        run(&broker, "topic create later --partitions 1", "");
        broker.stop();

        for (number, directory) in directories.iter().enumerate() {
            fs::remove_dir_all(directory).unwrap();
            copy_directory(&backup(number), directory);
        }
        let recover = format!(
            "cluster recover --yes --data-dir {}",
            directories[0].display()
        );
        run(&broker, &recover, "");
        broker.restart();
        let topics = run(&broker, "topic list", "");
        assert!(
            topics.contains("orders") && !topics.contains("later"),
            "{topics}"
        );
        assert_eq!(run(&broker, "consume orders --partition 0", ""), "a\nb\n");
        run(&broker, "produce orders --partition 1", "d\n");
        assert_eq!(run(&broker, "consume orders --group billing", ""), "c\nd\n");
        let health: Value = run(&broker, "cluster health --json", "").parse().unwrap();
        assert_eq!(health["healthy"], true, "{health}");
    }
}
