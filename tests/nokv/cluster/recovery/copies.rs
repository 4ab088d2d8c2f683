//! Directories that must not pass for a node: repaired ones, copies, and replicas that did not vote.

use std::fs;
use std::path::Path;

use nokv_client::put;
use nokv_sim::Rng;
use serde_json::{Value as Json, json};

use super::{connect, refuses, run};
use crate::fixture::{Nodes, files, start_alone};

const KEYS: usize = 2000;

fn three_nodes(host: &str) -> Nodes {
    let mut nodes = Nodes::new(host);
    (1..=3).for_each(|id| nodes.start(id, "--join @1,@2,@3"));
    nodes.ok("cluster init --pd-addr @1,@2,@3");
    nodes.await_roles("@1,@2,@3", &[1, 2, 3], &[]);
    nodes
}

fn copy_files(from: &Path, to: &Path) {
    for (path, bytes) in files(from) {
        let path = to.join(path.strip_prefix(from).expect("a file below"));
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, bytes).expect("a file");
    }
}

#[test]
fn a_repaired_node_never_runs_and_a_recovery_prefers_a_whole_copy() {
    let (mut nodes, mut rng) = (three_nodes("127.0.0.138"), Rng::new(1));
    let client = connect(&nodes, "@1,@2,@3", 60_000);
    let mut row = |n| put(format!("\x01key{n:05}"), Vec::from_iter((0..200).map(|_| rng.next() as u8)));
    client.wait(client.cluster().write((0..KEYS).map(&mut row).collect())).expect("a write");
    nodes.ok("cluster status --wait --pd-addr @1,@2,@3");
    (1..=3).for_each(|id| nodes.terminate(id));

    let tables = files(&nodes.workdir(3).join("tables"));
    let (path, mut bytes) = tables.into_iter().max_by_key(|(_, bytes)| bytes.len()).expect("a table");
    let middle = bytes.len() / 2;
    bytes[middle..middle + 4096].fill(0xaa);
    fs::write(path, bytes).expect("a file");

    let [whole, damaged] = [1, 3].map(|id| nodes.workdir(id).display().to_string());
    let (code, _, said) = run(&format!("check --workdir {damaged}"));
    assert!(code == 1 && said.contains("replace the node") && !said.contains("nokv repair"), "{said}");
    let (code, _, said) = run(&format!("repair --apply --workdir {damaged}"));
    assert!(code == 0 && said.contains("cannot run again"), "{said}");
    assert_eq!(run(&format!("check --workdir {damaged}")).0, 1);
    refuses(&format!("take-over --workdir {damaged}"), "cannot run again");
    nodes.ok(&format!("checkpoint {damaged}-copy --workdir {damaged}"));
    for rest in ["", " --trust-disks", "-copy --trust-disks"] {
        refuses(&format!("serve --workdir {damaged}{rest}"), "was repaired");
    }
    let (code, count, _) = run(&format!("scan --count --workdir {damaged}"));
    assert!(code == 1 && count.trim().parse::<usize>().expect("a count") < KEYS, "{code}: {count}");

    let out = nodes.dir.path().join("out").display().to_string();
    let (code, report, _) = run(&format!("cluster recover {damaged} --backup {out} --json"));
    let report: Json = serde_json::from_str(&report).expect("JSON");
    assert!(code == 1 && report["repaired_ranges"] != json!([]), "{report}");
    let report = nodes.json(&format!("cluster recover {damaged} {whole} --backup {out}-2 --accept-loss"));
    assert_eq!(report["keys"], KEYS);
}

#[test]
fn a_copy_of_a_node_runs_only_after_a_take_over_and_a_moved_node_at_once() {
    let mut nodes = three_nodes("127.0.0.136");
    nodes.ok("set order paid --pd-addr @1,@2,@3");
    nodes.terminate(3);
    copy_files(&nodes.workdir(3), &nodes.workdir(4));
    let copy = nodes.workdir(4).display().to_string();
    for flags in ["", " --addr @4"] {
        refuses(&nodes.expand(&format!("serve --workdir {copy}{flags}")), "nokv take-over");
    }
    assert_eq!(run(&format!("get order --workdir {copy}")).1, "paid\n");

    fs::rename(nodes.workdir(3), nodes.workdir(5)).expect("a rename");
    nodes.start_with(5, "--addr @5");
    nodes.await_roles("@1,@2,@5", &[1, 2, 3], &[]);
    nodes.terminate(5);

    copy_files(&nodes.workdir(5), &nodes.workdir(6));
    nodes.ok(&format!("take-over --workdir {}", nodes.workdir(6).display()));
    for _ in 0..2 {
        nodes.start_with(6, "--addr @6");
        nodes.await_roles("@1,@2,@6", &[1, 2, 3], &[]);
        nodes.terminate(6);
    }
}

#[test]
fn a_range_that_survives_only_on_a_learner_is_a_loss() {
    let mut nodes = Nodes::new("127.0.0.137");
    start_alone(&mut nodes, 1);
    nodes.start(2, "--join @1");
    nodes.await_roles("@1,@2", &[1], &[2]);
    nodes.terminate(2);
    nodes.ok("set order paid --pd-addr @1");
    nodes.terminate(1);

    let [voter, learner] = [1, 2].map(|id| nodes.workdir(id).display().to_string());
    let out = nodes.dir.path().join("out").display().to_string();
    refuses(&format!("get order --workdir {learner}"), "no whole copy");
    let (code, report, _) = run(&format!("cluster recover {learner} --backup {out}"));
    assert!(code == 1 && report.contains("only an outdated copy"), "{code}: {report}");
    let report = nodes.json(&format!("cluster recover {learner} {voter} --backup {out}-2"));
    assert_eq!((&report["keys"], &report["outdated_ranges"]), (&json!(1), &json!([])));
}
