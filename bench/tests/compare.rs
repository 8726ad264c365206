//! Runs a tuning experiment against embedded brokers.

use std::process::{Command, Output};

use serde_json::{Value, json};

#[test]
fn alternating_runs_name_the_changed_setting_and_can_be_compared_again() {
    let directory = tempfile::tempdir().unwrap();
    let bench = |line: &str| -> Output {
        Command::new(env!("CARGO_BIN_EXE_millrace-bench"))
            .args(line.split(' '))
            .current_dir(&directory)
            .output()
            .unwrap()
    };
    let load = "produce --embedded --count 5 --warm-up 0s";
    let output = bench(&format!(
        "compare --json --repeat 2 --save . --candidate --broker-config=journal=off -- {load}"
    ));
    assert!(output.status.success(), "{output:?}");
    let comparisons: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = json!([{"name": "broker setting journal", "baseline": ["(not set)"], "candidate": ["off"]}]);
    assert_eq!(comparisons[0]["differences"], expected);
    assert_eq!(comparisons[0]["candidate"]["runs"], 2);

    let saved = std::fs::read(directory.path().join("baseline.json")).unwrap();
    let mut run: Value = serde_json::Deserializer::from_slice(&saved)
        .into_iter()
        .next()
        .unwrap()
        .unwrap();
    for (name, rate, runs) in [("fast", 100, 2), ("slow", 80, 2), ("once", 80, 1)] {
        run["records_per_second"] = rate.into();
        std::fs::write(directory.path().join(name), run.to_string().repeat(runs)).unwrap();
    }
    for (files, code) in [("slow fast", 0), ("fast slow", 1), ("fast once", 2)] {
        assert_eq!(
            bench(&format!("compare {files} --threshold 10%"))
                .status
                .code(),
            Some(code),
            "{files}"
        );
    }
    let text = String::from_utf8(bench("compare once other=once").stdout).unwrap();
    assert!(
        text.lines().next().unwrap().ends_with("other")
            && text.contains("\nMB/s")
            && text.contains("use --repeat"),
        "{text}"
    );
}
