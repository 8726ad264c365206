//! Commands that start while the metadata still names a dead leader.

use millrace_testkit::poll::eventually;

use super::rig::Cluster;

#[test]
fn commands_wait_for_the_new_leader_and_coordinator() {
    run_commands_after("-KILL");
}

#[test]
fn commands_wait_for_the_successor_of_an_unresponsive_broker() {
    run_commands_after("-STOP");
}

fn run_commands_after(signal: &str) {
    let cluster = Cluster::start();
    let controller = eventually("a controller", || {
        let described: serde_json::Value =
            cluster.run(1, "cluster describe", "").ok()?.parse().ok()?;
        cluster.run(1, "cluster health", "").ok()?;
        usize::try_from(described["controller"].as_u64()?).ok()
    });
    let survivor = controller % 3 + 1;
    cluster
        .run(survivor, "topic create orders --partitions 3", "")
        .unwrap();
    cluster.run(survivor, "produce orders", "first").unwrap();
    cluster
        .run(
            survivor,
            "consume orders --group g --from earliest --count 1",
            "",
        )
        .unwrap();
    for command in [
        "topic create dlq.orders --partitions 3 --config errors.deadletterqueue.group.enable=true",
        "queue alter workers --config errors.deadletterqueue.topic.name=dlq.orders",
        "queue reset workers --topic orders --to earliest --execute",
        "topic create jobs --partitions 3",
        "queue reset runners --topic jobs --to earliest --execute",
    ] {
        cluster.run(survivor, command, "").unwrap();
    }
    for partition in 0..3 {
        let command = format!("produce jobs --partition {partition}");
        cluster.run(survivor, &command, "job").unwrap();
    }
    // Without the controller, no broker is fenced until another one is elected.
    cluster.signal(controller, signal);
    std::thread::scope(|scope| {
        for (command, expected) in [
            ("consume orders", "first"),
            ("offsets orders", "high_watermark"),
            ("group list", "\"g\""),
            ("group describe g", "orders"),
            ("queue dead-letters workers", "[]"),
            ("queue redrive workers", "sent"),
            ("transactions list", "[]"),
            ("transactions hanging", "[]"),
            ("cluster voters", "leader"),
            ("topic create other --replication-factor 2", "other"),
        ] {
            let cluster = &cluster;
            scope.spawn(move || {
                let output = cluster.run(survivor, command, "");
                assert!(
                    output.as_ref().is_ok_and(|it| it.contains(expected)),
                    "{command}: {output:?}"
                );
            });
        }
        let jobs = cluster.run(survivor, "queue consume runners --topic jobs --idle 5", "");
        assert_eq!(jobs.unwrap().lines().count(), 3);
    });
    if signal == "-STOP" {
        cluster.signal(controller, "-KILL");
    }
}
