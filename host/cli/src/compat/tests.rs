//! The released argument types still parse. Only these tests notice if a flag changes its id or its type.

use clap::Parser;

use super::args::{Cli, Command};

fn parse(line: &str) -> clap::error::Result<Cli> {
    Cli::try_parse_from(format!("nokv {line}").split(' '))
}

#[test]
fn released_types_receive_their_flags() {
    for (line, expected) in [
        ("get k --workdir d --config c --cluster a", r#"Get(Key { key: "k", escaped: false })"#),
        ("set k v --ttl 5", r#"value: "v""#),
        ("del --prefix p", r#"Del(Key { key: "","#),
        ("scan --limit 3 --count", "limit: Some(3)"),
        ("import --format csv --key id --escapes no", "format: Some(Csv)"),
        ("export --format jsonl", "Jsonl"),
        ("export --format csv", "Tsv"),
        #[cfg(feature = "redis")]
        ("redis --port 1 --tls-port 2 --sync no --tls-auth-clients no", "port: Some(1)"),
        ("cluster --nodes 3", "nodes: Some(3)"),
        ("stats --expvar 1", r#"expvar: Some("1")"#),
        ("top --interval 5s", "interval: 5s"),
        ("hot --expvar 1", "Hot("),
        ("options --toml", "toml: true"),
        ("check", "Check"),
        ("repair --apply", "apply: true"),
        ("compact --log info --metrics-addr 1", r#"log: Some("info")"#),
        ("checkpoint copy", r#"to: "copy""#),
        ("wal append d --value a --value b --index 1", r#"value: ["a", "b"]"#),
        ("wal tail d --after 3:64", "after: Some((3, 64))"),
        ("wal backup d --to e", r#"to: "e""#),
        ("workload --ops 7", "ops: 7"),
        ("completions zsh", "Zsh"),
        ("man --dir d", r#"dir: Some("d")"#),
    ] {
        let parsed = format!("{:?}", parse(line).unwrap().command);
        assert!(parsed.contains(expected), "{line}: {parsed}");
    }
    assert_eq!(parse("restore a").unwrap_err().kind(), clap::error::ErrorKind::InvalidSubcommand);
}

#[test]
fn an_update_keeps_what_it_does_not_name() {
    let mut cli = parse("scan --limit 3 --workdir d").unwrap();
    cli.try_update_from(["nokv", "scan", "--reverse"]).unwrap();
    assert!(matches!(&cli.command, Command::Scan(scan) if scan.reverse && scan.limit == Some(3)));
    cli.try_update_from(["nokv", "check"]).unwrap();
    assert!(matches!(cli.command, Command::Check) && cli.workdir.is_some());
}
