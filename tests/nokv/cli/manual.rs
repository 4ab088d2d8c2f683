//! The README and the manual against the program: every shell example runs as written, and every command and
//! flag that a page names is there.
//!
//! Examples run in an empty directory. A line that starts a server runs in the background, and the next one
//! waits until it says that it listens. Ports are replaced by free ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

/// What pages call the program, longest first. The last one is its name.
const CALLS: [&str; 4] =
    ["cargo run --release --features cluster -- ", "cargo run --release -- ", "cargo run -- ", "nokv "];
/// Ports that pages use.
const PORTS: [&str; 10] =
    ["6380", "7000", "9090", "9321", "20160", "20161", "20162", "20163", "20164", "20165"];
/// The network of the examples for several machines, and the loopback addresses that replace it.
const MACHINES: (&str, &str) = ("10.0.0.", "127.0.73.");
/// Long flags of other programs that pages name by themselves.
const FOREIGN: [&str; 12] = [
    "--release",
    "--example",
    "--exclude",
    "--features",
    "--full",
    "--git",
    "--locked",
    "--path",
    "--skip-old-files",
    "--slice",
    "--trees",
    "--workspace",
];

fn pages() -> BTreeMap<String, String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    [docs.clone(), docs.join("reference")]
        .into_iter()
        .flat_map(|folder| fs::read_dir(folder).expect("a folder of the manual"))
        .map(|entry| entry.expect("an entry").path())
        .chain([docs.join("../README.md")])
        .filter(|path| path.extension().is_some_and(|ext| ext == "md"))
        .map(|path| {
            let name = path.strip_prefix(&docs).expect("a path from docs").to_string_lossy().into_owned();
            (name, fs::read_to_string(&path).expect("a page"))
        })
        .collect()
}

/// Shell examples of a page with the number of their first line; lines that go on behind a backslash are
/// joined.
fn examples(page: &str) -> Vec<(usize, Vec<String>)> {
    let mut examples = Vec::new();
    let mut open: Option<(usize, Vec<String>)> = None;
    for (number, line) in (1..).zip(page.lines()) {
        match &mut open {
            Some(_) if line.starts_with("```") => examples.extend(open.take()),
            Some((_, lines)) => match lines.last_mut() {
                Some(last) if last.ends_with('\\') => {
                    last.pop();
                    last.push_str(line.trim_start());
                }
                _ => lines.push(line.to_owned()),
            },
            None if line == "```sh" => open = Some((number + 1, Vec::new())),
            None => {}
        }
    }
    examples
}

/// The line as the test runs it.
fn line_of(line: &str) -> String {
    let mut line = line.replace("cargo cluster ", "nokv cluster ");
    for call in CALLS {
        line = line.replace(call, "nokv ");
    }
    line
}

/// Does this line run until it is told to end? Then: what its address flag is called.
fn server(line: &str) -> Option<&'static str> {
    let is = |command: &str| line.starts_with(&format!("nokv {command}"));
    if is("redis") {
        Some("--addr")
    } else if is("cluster") && !line["nokv cluster".len()..].trim_start().starts_with(char::is_alphabetic) {
        Some("--redis-addr")
    } else if is("serve") || is("pd") || (is("workload") && line.contains("--hold")) {
        Some("")
    } else {
        None
    }
}

fn script(lines: &[String], ports: &[(&str, u16)]) -> String {
    // Descriptor 9 is an input that does not end: `--hold` waits for that.
    let mut script = "set -euo pipefail\nmkfifo .hold\nexec 9<>.hold\n\
                      trap 'kill $(jobs -p) 2>/dev/null || true; wait || true' EXIT\n"
        .to_owned();
    for (number, line) in lines.iter().enumerate() {
        let mut line = line_of(line);
        if let Some(flag) = server(&line) {
            let (call, comment) = line.split_once(" #").unwrap_or((&line, ""));
            let call = call.trim_end().trim_end_matches('&');
            let addr = if flag.is_empty() || call.contains(flag) || call.contains("--config") {
                String::new()
            } else {
                format!(" {flag} 127.0.0.1:6380")
            };
            // A warning, such as that of a low limit of open files, may come before the server is ready.
            line = format!(
                "{call}{addr} <&9 >.server.{number} 2>&1 & #{comment}\n\
                 for i in $(seq 300); do grep -qsv WARN .server.{number} && break; sleep 0.1; done; cat .server.{number}"
            );
        }
        for (name, port) in ports {
            line = line.replace(name, &port.to_string());
        }
        writeln!(script, "{line}").expect("text");
    }
    script
}

fn has(program: &str) -> bool {
    Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

/// Runs the lines in an empty directory. Returns their output, which is the error if one of them fails.
fn run(lines: &[String]) -> Result<String, String> {
    let program = Path::new(env!("CARGO_BIN_EXE_nokv"));
    let path =
        format!("{}:{}", program.parent().expect("its folder").display(), env::var("PATH").expect("PATH"));
    let ports: Vec<(&str, u16)> =
        PORTS.into_iter().map(|port| (port, nokv_testkit::reserve_address().port())).collect();
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new("timeout")
        .args(["120", "bash", "-c", &script(lines, &ports)])
        .env("PATH", &path)
        .current_dir(&dir)
        .stdin(Stdio::null())
        .output()
        .expect("bash runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("{}\n{text}", output.status)) }
}

fn needs_machines(lines: &[String]) -> bool {
    lines.iter().any(|line| line.contains(MACHINES.0))
}

#[cfg(all(feature = "cluster", feature = "tls", target_os = "linux"))]
#[test]
#[ignore = "needs redis-cli: .ci/full clients"]
fn ten_lines_deploy_a_secure_cluster_with_redis() {
    if !has("redis-cli") {
        return eprintln!("the deployment was NOT run: redis-cli is missing");
    }
    let page = &pages()["deploy.md"];
    let all: Vec<_> = examples(page).into_iter().filter(|(_, lines)| needs_machines(lines)).collect();
    assert!(page.lines().skip(all[0].0 - 1).take_while(|line| *line != "```").count() <= 10);
    let mut lines = vec![format!("source '{}/../tests/nokv/cli/machines.sh'", env!("CARGO_MANIFEST_DIR"))];
    let (_, file) = page.split_once("```toml\n").expect("the node's file");
    let (file, _) = file.split_once("```").expect("its end");
    lines.push(format!("cat > node.toml <<'EOF'\n{}EOF", file.replace(MACHINES.0, MACHINES.1)));
    lines.extend(all.iter().flat_map(|(_, lines)| lines).map(|line| line.replace(MACHINES.0, MACHINES.1)));
    // The page's check only reads, so that a restore can follow. The same login also writes.
    let check = lines.last().expect("the check").clone();
    assert!(check.ends_with(" get app:hello"), "{check}");
    lines.push(check.replace(" get app:hello", " set app:hello world"));
    // Neither port answers a client without a certificate.
    lines.push(format!("redis-cli -h {}1 -p 6380 --tls --cacert certs/ca.pem ping && exit 1", MACHINES.1));
    lines.push("NOKV_CLUSTER_CERT= NOKV_CLUSTER_KEY= nokv get app:hello && exit 1".to_owned());
    // The application's certificate does not open the native port.
    lines.push(
        "nokv get app:hello --cluster-cert certs/app.pem --cluster-key certs/app.key && exit 1".to_owned(),
    );
    lines.push("echo \"read $(nokv get app:hello) on $(nokv cluster stores --json | grep -o '\"address\"' | wc -l) nodes\"".to_owned());
    let said = run(&lines).unwrap_or_else(|said| panic!("{said}"));
    assert!(said.contains("read world on 3 nodes") && !said.contains("PONG"), "{said}");
}

#[cfg(feature = "cluster")]
#[test]
#[ignore = "needs redis-cli: .ci/full clients"]
fn the_tutorial_restores_a_write_made_while_a_node_was_down() {
    if !has("redis-cli") {
        return eprintln!("the tutorial was NOT run: redis-cli is missing");
    }
    let page = &pages()["tutorial.md"];
    let lines: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("$ ")).map(str::to_owned).collect();
    let said = run(&lines).unwrap_or_else(|said| panic!("{said}"));
    for output in ["3 nodes (1 down)", "all is well", "restored backup 1: 2 rows", "still\there"] {
        assert!(page.contains(output) && said.contains(output), "{output} is missing: {said}");
    }
}

#[test]
#[cfg_attr(windows, ignore = "needs bash")]
fn every_shell_example_of_the_pages_runs() {
    run_examples(false, 4);
}

#[test]
#[ignore = "needs redis-cli: .ci/full clients"]
fn every_shell_example_with_redis_cli_runs() {
    if !has("redis-cli") {
        return eprintln!("the examples were NOT run: redis-cli is missing");
    }
    run_examples(true, 1);
}

fn run_examples(with_redis_cli: bool, at_least: usize) {
    let (mut ran, mut failed) = (0, Vec::new());
    for (name, page) in pages() {
        for (at, lines) in examples(&page) {
            if needs_machines(&lines) {
                assert_eq!(name, "deploy.md", "no test runs the example in line {at}");
                continue;
            }
            let is_for_tests =
                lines.iter().any(|line| line.starts_with("cargo test") || line.starts_with("cargo install"));
            let needs_cluster = lines
                .iter()
                .map(|l| line_of(l))
                .any(|l| ["nokv cluster", "--cluster", "--pd-addr"].iter().any(|word| l.contains(word)));
            if is_for_tests || (needs_cluster && cfg!(not(feature = "cluster"))) {
                continue;
            }
            if cfg!(not(feature = "tls"))
                && lines
                    .iter()
                    .any(|line| line.contains("nokv cluster certs") || line.contains("--cluster-cert"))
            {
                continue;
            }
            if lines.iter().any(|line| line.contains("redis-cli")) != with_redis_cli {
                continue;
            }
            if needs_cluster && !with_redis_cli && nokv_testkit::sampled(true, false) {
                continue;
            }
            ran += 1;
            failed.extend(run(&lines).err().map(|said| format!("{name}:{at}: {said}")));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(ran >= at_least, "only {ran} examples were found");
}

/// Names of a command's long flags, those of every command included.
fn flags(command: &clap::Command) -> BTreeSet<String> {
    let names = command.get_arguments().filter_map(clap::Arg::get_long_and_visible_aliases).flatten();
    names.map(|long| format!("--{long}")).collect()
}

/// Flags in a piece of a line, up to where another program begins.
fn flags_in(text: &str) -> impl Iterator<Item = &str> {
    let end = text.find(" | ").or_else(|| text.find(" > ")).or_else(|| text.find(" #")).unwrap_or(text.len());
    text[..end]
        .split(|c: char| c.is_whitespace() || "`()[],;:=\"'".contains(c))
        .filter(|word| word.len() > 2 && word.starts_with("--") && word.as_bytes()[2].is_ascii_lowercase())
}

#[test]
fn every_command_and_flag_that_a_page_names_is_there() {
    let mut root = nokv::cli::internal::command();
    root.build();
    let global = flags(&root);
    let mut all = global.clone();
    let mut commands: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for command in root.get_subcommands() {
        for (name, command) in std::iter::once((command.get_name().to_owned(), command)).chain(
            command.get_subcommands().map(|sub| (format!("{} {}", command.get_name(), sub.get_name()), sub)),
        ) {
            let own = flags(command);
            all.extend(own.iter().cloned());
            commands.insert(name, own);
        }
    }
    // The Redis server takes its settings as flags, too.
    let settings: Vec<String> =
        nokv::redis::settings::all().map(|setting| format!("--{}", setting.name)).collect();
    all.extend(settings.iter().cloned());
    commands.entry("redis".to_owned()).or_default().extend(settings);
    let mut wrong = Vec::new();
    let mut seen = 0;
    for (name, page) in pages() {
        let mut in_block = false;
        for (number, line) in (1..).zip(page.lines()) {
            if line.starts_with("```") {
                in_block = !in_block;
                continue;
            }
            // Code: the whole line of a block, else what stands in backticks.
            let pieces: Vec<&str> =
                if in_block { vec![line] } else { line.split('`').skip(1).step_by(2).collect() };
            for piece in pieces {
                let piece = line_of(piece);
                // The user of the service is called as the program.
                let piece = piece.replace("-u nokv ", "");
                let mut calls = piece.match_indices("nokv ").filter(|(at, _)| {
                    *at == 0
                        || piece[..*at].ends_with([' ', '(', '$']) && !piece[..*at].trim_end().ends_with('/')
                });
                if let Some((at, call)) = calls.next() {
                    let rest = &piece[at + call.len()..];
                    let mut words =
                        rest.split_whitespace().map(|word| word.trim_end_matches([',', '.', ';', ':']));
                    let (first, second) =
                        (words.next().unwrap_or_default(), words.next().unwrap_or_default());
                    let is_word = |w: &str| !w.is_empty() && w.bytes().all(|b| b.is_ascii_lowercase());
                    if !is_word(first) {
                        continue;
                    }
                    let command = [format!("{first} {second}"), first.to_owned()]
                        .into_iter()
                        .find(|name| commands.contains_key(name));
                    let Some(command) = command else {
                        // Prose in a block, such as a picture, may have the word.
                        if !in_block {
                            wrong.push(format!("{name}:{number}: no command `nokv {first}`"));
                        }
                        continue;
                    };
                    seen += 1;
                    for flag in flags_in(rest) {
                        if !commands[&command].contains(flag) && !global.contains(flag) {
                            wrong.push(format!("{name}:{number}: `nokv {command}` has no {flag}"));
                        }
                    }
                } else if !in_block && piece.starts_with("--") {
                    for flag in flags_in(&piece) {
                        if !all.contains(flag) && !FOREIGN.contains(&flag) {
                            wrong.push(format!("{name}:{number}: no command has {flag}"));
                        }
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(seen > 50, "only {seen} calls of commands were found");
}
