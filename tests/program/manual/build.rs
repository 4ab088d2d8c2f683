//! Makes a module of each block of Rust in the README and the pages under `docs`.
//!
//! A block with a `main` is taken as a program. Any other becomes the body of a function, as in documentation
//! tests. A line `mod NAME; // a copy of PATH` loads that file of the repository.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() {
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR").expect("Cargo sets it")).join("../../..");
    let mut pages: Vec<PathBuf> = ["docs", "docs/reference"]
        .into_iter()
        .flat_map(|folder| fs::read_dir(root.join(folder)).expect(folder))
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|ext| ext == "md"))
        .collect();
    pages.push(root.join("README.md"));
    pages.sort();
    println!("cargo::rerun-if-changed={}", root.join("docs").display());
    let (mut modules, mut table) = (String::new(), String::new());
    for page in pages {
        println!("cargo::rerun-if-changed={}", page.display());
        let name = page.file_name().and_then(|name| name.to_str()).expect("a name").to_owned();
        for (line, block) in blocks(&fs::read_to_string(&page).expect("a page")) {
            let module =
                format!("at_{}_{line}", name.trim_end_matches(".md").replace('-', "_").to_lowercase());
            let block: String = block.lines().map(|line| resolve_module(&root, line)).collect();
            let is_program = block.lines().any(|line| line.starts_with("fn main()"));
            let body = if is_program {
                format!("{block}\npub fn run() -> Outcome {{ IntoOutcome::into_outcome(main()) }}")
            } else {
                format!("pub fn run() -> Outcome {{\n{block}\nOk(()) }}")
            };
            writeln!(modules, "mod {module} {{\nuse super::{{IntoOutcome, Outcome}};\n{body}\n}}")
                .expect("text");
            writeln!(table, "(\"{name}:{line}\", {module}::run as fn() -> Outcome),").expect("text");
        }
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("OUT_DIR")).join("programs.rs");
    fs::write(out, format!("{modules}\nconst PROGRAMS: &[(&str, fn() -> Outcome)] = &[\n{table}];\n"))
        .expect("written");
}

/// Returns `line` with its line end, and with a `path` attribute if it declares a copied module.
fn resolve_module(root: &Path, line: &str) -> String {
    match line.split_once("; // a copy of ").filter(|_| line.starts_with("mod ")) {
        Some((_, file)) => format!("#[path = {:?}]\n{line}\n", root.join(file)),
        None => format!("{line}\n"),
    }
}

/// Blocks of Rust with the number of their first line.
fn blocks(page: &str) -> Vec<(usize, String)> {
    let mut blocks = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (number, line) in (1..).zip(page.lines()) {
        match &mut open {
            Some(_) if line.starts_with("```") => blocks.extend(open.take()),
            Some((_, text)) => writeln!(text, "{line}").expect("text"),
            None if line == "```rust" => open = Some((number + 1, String::new())),
            None => {}
        }
    }
    blocks
}
