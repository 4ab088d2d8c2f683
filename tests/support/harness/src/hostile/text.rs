//! The fuzz target for options files.

use nokv_db::Options;

/// A file of options.
pub fn options(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let options = match Options::from_toml_str(text, "hostile") {
        Ok(options) => options,
        Err(error) => {
            assert!(error.to_string().contains("hostile"), "the error names the file: {error}");
            return;
        }
    };
    let _ = options.validate();
    let written = options.to_toml();
    let again = Options::from_toml_str(&written, "again").unwrap_or_else(|e| panic!("{e} in {written}"));
    assert_eq!(again.to_toml(), written);
}
