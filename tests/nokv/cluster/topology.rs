//! The example topology file starts a cluster: by hand, as users of the Go original do it, and through the
//! script.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use nokv_testkit::process::TestProcess;
use serde_json::{Value as Json, json};

use crate::fixture::{NOKV, Redis, until};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/cluster");

/// A directory with the three programs, the script, and the example file with free ports.
struct Site {
    dir: tempfile::TempDir,
    /// PD, then the stores.
    addresses: Vec<String>,
}

/// A server and its output. It is stopped when it is dropped.
struct Running(TestProcess);

impl Running {
    fn said(&self) -> String {
        self.0.log()
    }

    /// Waits for these words; gives the word behind them.
    fn says(&self, words: &str) -> String {
        self.0.wait_for_log("a line of output", |said| {
            let (line, _) = said.split_once(words)?.1.split_once('\n')?;
            Some(line.split(' ').next()?.trim_end_matches(':').to_owned())
        })
    }

    fn get(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.says("served: http://")).expect("a connection");
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a request");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("an answer");
        text.split_once("\r\n\r\n").expect("HTTP").1.to_owned()
    }

    fn stats(&self) -> Json {
        serde_json::from_str::<Json>(&self.get("/debug/vars")).expect("JSON")["NoKV.Stats"].take()
    }
}

impl Site {
    /// On a loopback address of its own, so that no other test takes the port of a node that is down.
    fn new(host: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let addresses = nokv_testkit::reserve_addresses::<4>(host).map(|at| at.to_string()).to_vec();
        let mut text = fs::read_to_string(format!("{FILES}/raft_config.example.json")).expect("the example");
        for (port, address) in [2379, 20170, 20171, 20172].iter().zip(&addresses) {
            text = text.replace(&format!("127.0.0.1:{port}"), address);
        }
        fs::write(dir.path().join("raft_config.example.json"), text).expect("a file");
        let script = format!("{FILES}/run_local_cluster.sh");
        for (name, program) in
            [("nokv", NOKV), ("nokv-config", NOKV), ("nokv-redis", NOKV), ("script", &script)]
        {
            std::os::unix::fs::symlink(program, dir.path().join(name)).expect("a link");
        }
        Self { dir, addresses }
    }

    fn command(&self, line: &str) -> Command {
        let line = line.replace("$PD", &self.addresses[0]);
        let mut words = line.split_whitespace();
        let mut command = Command::new(self.dir.path().join(words.next().expect("a program")));
        command.args(words).current_dir(&self.dir).env("NOKV", NOKV).stdin(Stdio::null());
        command
    }

    fn ends(&self, code: i32, line: &str) -> String {
        let output = self.command(line).output().expect("it runs");
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8(if code == 0 { output.stdout } else { output.stderr }).expect("text")
    }

    fn json(&self, line: &str) -> Json {
        serde_json::from_str(&self.ends(0, &format!("{line} --json"))).expect("JSON")
    }

    fn start(&self, name: &str, line: &str) -> Running {
        let path = self.dir.path().join(format!("{name}.out"));
        Running(TestProcess::spawn_with_log(&mut self.command(line), path).terminate_on_drop())
    }

    /// Seeds a store and starts it, with the commands that the scripts of the Go original use.
    fn store(&self, id: usize) -> Running {
        let mut flags = String::new();
        for line in self.ends(0, "nokv-config regions").lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [region, start, end, _, _, peers, _] = words[..] else { panic!("{line}") };
            let seed = format!(
                "-region-id {region} -start-key {start} -end-key={end} -peer {}",
                peers.replace(',', " -peer ")
            );
            let said = self.ends(0, &format!("nokv-config manifest -workdir s{id} {seed}"));
            assert_eq!(said, format!("logged region {region} to s{id}\n"));
            for other in (1..=3).filter(|other| *other != id) {
                flags += &format!(" -peer {other}0{region}={}", self.addresses[other]);
            }
        }
        flags += " -raft-debug-log=true -raft-tick-interval 0.1s --metrics-addr 0 --log-format json";
        let at = &self.addresses[id];
        self.start(
            &format!("s{id}"),
            &format!("nokv serve -workdir s{id} -store-id 0x{id} -addr {at} -pd-addr $PD {flags}"),
        )
    }

    /// Each region's first key and stores.
    fn regions(&self) -> Json {
        let found = self.json("nokv cluster regions --pd-addr $PD");
        let of = |region: &Json| {
            let stores = region["stores"].as_array().expect("stores").iter().filter_map(Json::as_u64);
            json!([region["start"], stores.collect::<BTreeSet<_>>()])
        };
        found["regions"].as_array().expect("regions").iter().skip(1).map(of).collect()
    }
}

#[test]
fn the_commands_of_the_original_form_one_cluster_and_never_a_second() {
    let site = Site::new("127.0.0.71");
    let pd = site.start("pd", "nokv pd -config raft_config.example.json -id-start 1 -ts-start 100");
    assert_eq!(pd.says("PD-lite service listening on "), site.addresses[0]);
    let (first, second) = (site.store(1), site.store(2));
    first.says("Manifest regions: 2, local peers started: 2");
    assert_eq!(second.says("TinyKv service listening on "), site.addresses[2]);
    assert!(
        site.ends(2, "nokv cluster status --pd-addr $PD").contains("no cluster yet"),
        "one store is missing"
    );
    let _third = site.store(3);
    site.ends(0, "nokv cluster status --wait --pd-addr $PD");
    assert_eq!(site.regions(), json!([["", [1, 2, 3]], ["m", [1, 2, 3]]]));
    assert_eq!(site.json("nokv cluster status --wait --pd-addr $PD")["no_data"], json!([2379]));
    assert_eq!(site.json("nokv regions -workdir s1")["regions"][1]["ID"], 3, "a replica, not the seed");

    let redis = site.start(
        "redis",
        "nokv-redis -raft-config raft_config.example.json -addr 127.0.0.1:0 -workdir unused -metrics-addr 0",
    );
    let address = format!("127.0.0.1:{}", redis.says(" -p "));
    assert_eq!(Redis::new(address).ask("MSET a 1 z 2"), "+OK");
    // Counters are published at the next tick.
    let total = || redis.stats()["redis"]["commands_total"].as_u64().filter(|total| *total > 0);
    assert_eq!(until("a counted command", total), 1);
    dashboard_and_alerts_name_what_is_served(&second, &redis);
    let top = site.ends(0, "nokv top --once --interval 100ms --pd-addr $PD");
    assert!(top.contains("4 nodes") && top.contains(&site.addresses[3]), "{top}");

    until("three regions run", || (first.stats()["region"]["running"] == 3).then_some(()));
    assert_eq!(first.stats()["raft"]["group_count"], 3);
    let led = until("a leader is logged", || {
        let said = second.said();
        let mut lines = said.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
        lines.find(|line| line["message"] == "a store leads a region" && line["region"] == 3)
    });
    assert!(led["node"] == 2 && led["store"].is_u64(), "{led}");
    let sent = |is_down: bool| {
        until("the watchdog changes", || {
            Some(second.stats()["transport"].take()).filter(|sent| sent["WatchdogActive"] == is_down)
        })
    };
    let before = sent(false);

    // The founder loses its disk, and is seeded again.
    drop(first);
    let after = sent(true);
    assert_eq!(after["WatchdogReason"], "store 1 is out of reach");
    assert!(before["SendSuccesses"].as_u64() > Some(0));
    for name in ["DialsTotal", "DialFailures", "Retries", "SendAttempts", "SendFailures", "RetryExhausted"] {
        assert!(after[name].as_u64() > before[name].as_u64(), "{name}: {before} {after}");
    }
    fs::remove_dir_all(site.dir.path().join("s1")).expect("its directory");
    site.store(1).says("had another disk");
    assert_eq!(site.ends(0, "nokv get --pd-addr $PD z"), "2\n");
}

fn dashboard_and_alerts_name_what_is_served(node: &Running, gateway: &Running) {
    let served = until("the cluster is available", || {
        Some(node.get("/metrics")).filter(|text| text.contains("\nnokv_cluster_available 1"))
    });
    // A gateway publishes its histograms less often than its counters.
    let timed = until("a timed command", || {
        Some(gateway.get("/metrics")).filter(|text| text.contains("{command=\"mset\""))
    });
    let served = served + &timed;
    let mut served: BTreeSet<&str> =
        served.lines().filter_map(|line| line.split([' ', '{']).next()).collect();
    let assert_served = |file: &str, served: &BTreeSet<&str>| {
        let text = fs::read_to_string(format!("{FILES}/{file}")).expect("a file");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<&str> = words.filter(|word| word.starts_with("nokv_")).collect();
        assert!(named.len() >= 10 && named.is_subset(served), "{file}: {:?}", &named - served);
    };
    // The processes have default settings, so no panel stays empty for lack of an option.
    assert_served("dashboard.json", &served);

    // No condition holds here.
    served.insert("nokv_conditions");
    // No backup runs here.
    served.extend(["nokv_backup_age_seconds", "nokv_backup_base_failing", "nokv_backup_prune_failing"]);
    // Only a process with TLS serves this one.
    served.insert("nokv_certificate_expires_in_seconds");
    assert_served("alerts.yaml", &served);
}

#[test]
fn the_script_starts_the_example_and_goes_on_with_its_data() {
    let site = Site::new("127.0.0.72");
    let script = site.start("script", "script --config raft_config.example.json");
    script.says("the cluster runs");
    assert_eq!(site.regions(), json!([["", [1, 2, 3]], ["m", [1, 2, 3]]]));
    site.ends(0, "nokv set --pd-addr $PD hello world");
    drop(script);
    assert!(site.addresses.iter().all(|at| TcpStream::connect(at).is_err()), "a node outlives the script");
    fs::rename(site.dir.path().join("artifacts/cluster"), site.dir.path().join("moved")).expect("its data");
    assert_eq!(site.json("nokv regions --workdir moved/pd")["regions"][0]["EndKey"], "bQ==");
    let script = site.start("script", "script --config raft_config.example.json --workdir=moved");
    script.says("the cluster runs");
    assert_eq!(site.ends(0, "nokv get --pd-addr $PD hello"), "world\n");
}

#[test]
fn the_tools_print_the_output_of_nokv_0_7() {
    let site = Site::new("127.0.0.73");
    site.ends(0, "nokv-config manifest -workdir s -region-id 1 -end-key m -peer 1:101 -peer 2:201");
    assert_eq!(
        site.ends(0, "nokv regions -workdir s"),
        "Regions:\n  - id=1 state=running epoch={ver:1 conf:2} range=[\"\",\"m\") \
         peers=[{store:1 peer:101} {store:2 peer:201}]\n"
    );
    let region = &site.json("nokv regions -workdir s")["regions"][0];
    assert_eq!(
        json!([region["StartKey"], region["EndKey"], region["Epoch"], region["Peers"][1], region["State"]]),
        json!([null, "bQ==", {"Version": 1, "ConfVersion": 2}, {"StoreID": 2, "PeerID": 201}, 1])
    );
    assert_eq!(region.as_object().expect("a region").len(), 6, "Go ignores the case of names");
    let peers = json!([{"store_id": 1, "peer_id": 101}, {"store_id": 2, "peer_id": 201}]);
    let ours = json!({
        "id": 1, "state": "running", "start_key": "", "end_key": "m",
        "epoch": {"version": 1, "conf_version": 2}, "peers": peers,
    });
    assert_eq!(site.ends(0, "nokv regions --workdir s --json"), format!("{}\n", json!({"regions": [ours]})));
    assert!(!site.ends(0, "nokv regions --workdir=s").contains("id=1"));
    for (code, line, words) in [
        (1, "nokv-config stores -config nothing", "nokv-config stores: "),
        (2, "nokv-config stores --nothing", "--nothing"),
        (2, "nokv regions -workdir nothing", "nothing"),
        (2, "nokv serve -workdir s -store-id 1 -pd-addr $PD", "node 2, whose address is unknown"),
        (2, "nokv serve -workdir s -store-id 1 -election-tick 2", "--election-tick"),
        (2, "nokv serve -raft-config raft_config.example.json -store-id 9", "no node 9"),
        (2, "nokv pd -addr $PD -ts-start 0xffffffffffffffff", "future"),
    ] {
        let said = site.ends(code, line);
        assert!(said.contains(words), "{line}: {said}");
    }
    assert!(!site.dir.path().join("nothing").exists());
}

#[test]
fn the_topology_file_sets_the_initial_leaders() {
    let site = Site::new("127.0.0.74");
    let path = site.dir.path().join("raft_config.example.json");
    let mut file: Json = serde_json::from_slice(&fs::read(&path).expect("the file")).expect("JSON");
    // Balance alone would never give both to this store.
    (0..2).for_each(|region| file["regions"][region]["leader_store_id"] = json!(3));
    fs::write(path, file.to_string()).expect("a file");
    let pd = site.start("pd", "nokv pd -config raft_config.example.json");
    pd.says("listening on ");
    let serve = "nokv serve --raft-config raft_config.example.json --raft-debug-log --log-format json";
    let stores = [1, 2, 3].map(|id| site.start(&format!("s{id}"), &format!("{serve} --store-id {id}")));
    for region in [2, 3] {
        until("store 3 leads", || {
            let said = stores[2].said();
            let mut lines = said.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
            lines.find(|line| {
                line["message"] == "a store leads a region" && line["region"] == region && line["store"] == 3
            })
        });
    }
}
