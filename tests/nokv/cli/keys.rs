//! Ranges, counts, expiry times, values from standard input, deletes by prefix and CSV export.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Runs `nokv` on the database that the flags `at` select. Returns the exit code, the output and the errors.
fn run(at: &[&str], args: &[&str], input: &[u8]) -> (i32, Vec<u8>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(at).args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    child.stdin.take().expect("a pipe").write_all(input).expect("the input is read");
    let output = child.wait_with_output().expect("the program ends");
    (
        output.status.code().expect("an exit code"),
        output.stdout,
        String::from_utf8_lossy(&output.stderr).into(),
    )
}

fn ok(at: &[&str], line: &str, input: &[u8]) -> String {
    let (code, out, err) = run(at, &line.split(' ').collect::<Vec<_>>(), input);
    assert_eq!(code, 0, "{line}: {err}");
    String::from_utf8(out).expect("text")
}

/// The checks that hold for a directory and for a cluster. They use keys that start with `n`, `o` and `p`.
pub fn check(at: &[&str]) {
    let records: String = (0..2500).map(|n| format!("o:{n:04}\t{n}\n")).collect();
    ok(at, "import --format tsv", format!("o\tbefore\n{records}o;\tafter\n").as_bytes());
    for (flags, expected) in [
        ("--start o:0007 --end o:0009", "o:0007\t7\no:0008\t8\n"),
        ("--start o:0007 --end o:0009 --reverse", "o:0008\t8\no:0007\t7\n"),
        ("--prefix o: --start o:2498 --keys-only", "o:2498\no:2499\n"),
        (
            "--prefix o: --end o:0002 --reverse --keys-only --json",
            "{\"key\":\"o:0001\"}\n{\"key\":\"o:0000\"}\n",
        ),
        ("--prefix o: --start o:0001\\x00 --escaped --limit 1", "o:0002\t2\n"),
        ("--prefix o: --count", "2500\n"),
        ("--start o --end p --count --json", "{\"count\":2502}\n"),
        ("--start o:0001 --end o:0001 --count", "0\n"),
        ("--prefix o: --start p --count", "0\n"),
        ("--prefix o: --end n --reverse --count", "0\n"),
    ] {
        assert_eq!(ok(at, &format!("scan {flags}"), b""), expected, "{flags}");
    }

    let refused: [&[&str]; 6] = [
        &["scan", "--start", "b", "--end", "a"],
        &["del", "--prefix", ""],
        &["del", "--prefix", "o", "o"],
        &["del"],
        &["set", "o"],
        &["set", "--ttl", "0s", "o", "never"],
    ];
    for args in refused {
        assert_eq!(run(at, args, b"").0, 2, "{args:?}");
    }
    assert_eq!(ok(at, "del --prefix o:", b""), "2500\n");
    assert_eq!(ok(at, "del --prefix o: --json", b""), "{\"deleted\":0}\n");
    assert_eq!(ok(at, "scan --prefix o", b""), "o\tbefore\no;\tafter\n");

    ok(at, "set --ttl 100h piped", b"\xff\0\r\n");
    assert_eq!(run(at, &["get", "piped"], b"").1, b"\xff\0\r\n\n");
    ok(at, "set piped -", b"");
    assert_eq!(ok(at, "get piped", b""), "-\n");
    ok(at, "set --ttl 1ms piped gone", b"");
    let deadline = Instant::now() + Duration::from_secs(120);
    while run(at, &["get", "piped"], b"").0 != 1 {
        assert!(Instant::now() < deadline, "the key does not expire");
    }
}

#[test]
fn the_flags_work_on_a_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    check(&["--workdir", dir.path().to_str().expect("text")]);
}

#[test]
fn csv_keeps_formulas_as_text_and_imports_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
    let (db, copy) = (["--workdir", &path("db")], ["--workdir", &path("copy")]);
    let text = "a\tsay \"hi\", twice\nb\ttwo\\nlines\nc\t\nd\t-1.5\ne\t größer \n";
    ok(&db, "import --format tsv --escapes yes", text.as_bytes());
    let plain = "a,\"say \"\"hi\"\", twice\"\r\nb,\"two\nlines\"\r\nc,\"\"\r\nd,-1.5\r\ne,\" größer \"\r\n";
    let (code, csv, notes) = run(&db, &["export", "--format", "csv"], b"");
    assert_eq!(
        (code, String::from_utf8_lossy(&csv), notes),
        (0, format!("key,value\r\n{plain}").into(), "".into())
    );
    ok(&copy, "import --format csv", &csv);
    assert_eq!(ok(&copy, "scan", b""), text);

    let formulas = "@k\t=1+1\nf\t-1+A1\ng\t +1\nh\t\\t1\ni\t＝A1\nj\t=\\xff\nk\ta\\x00\n";
    ok(&db, "import --format tsv --escapes yes", formulas.as_bytes());
    let (code, csv, refusal) = run(&db, &["export", "--format", "csv"], b"");
    assert!(code == 2 && csv.is_empty() && refusal.contains("--format jsonl"), "{refusal}");
    let (_, csv, notes) = run(&db, &["export", "--format", "csv", "--accept-loss"], b"");
    let rest = "f,\"'-1+A1\"\r\ng,\"' +1\"\r\nh,\"'\t1\"\r\ni,\"'＝A1\"\r\nj,\"'=\\xff\"\r\nk,a\\x00\r\n";
    assert_eq!(String::from_utf8_lossy(&csv), format!("key,value\r\n\"'@k\",\"'=1+1\"\r\n{plain}{rest}"));
    assert!(notes.contains("the exact bytes of 8 cells"), "{notes}");
}
