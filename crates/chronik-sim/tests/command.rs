//! Tests of the `chronik-sim` command.

use std::process::Command;

#[test]
fn hashes_differ_between_seeds() {
    for simulation in ["groups", "consumer-groups", "transactions", "identity", "cluster"] {
        let arguments = [simulation, "--seeds", "0..2", "--hashes"];
        let output = Command::new(env!("CARGO_BIN_EXE_chronik-sim")).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let stdout = String::from_utf8(output.stdout).unwrap();
        let hashes: Vec<&str> = stdout.lines().take(2).map(|line| line.split_once(' ').unwrap().1).collect();
        assert_ne!(hashes[0], hashes[1], "{simulation}");
    }
}

#[test]
fn faults_keep_their_released_names() {
    for (name, is_known) in [("Rot", true), ("deafen", true), ("Absent", false)] {
        let arguments = ["cluster", "--seeds", "0..0", "--faults", name];
        let output = Command::new(env!("CARGO_BIN_EXE_chronik-sim")).args(arguments).output().unwrap();
        assert_eq!(
            !String::from_utf8_lossy(&output.stderr).contains("unknown fault"),
            is_known,
            "{output:?}"
        );
    }
}
