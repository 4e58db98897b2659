//! Finds the programs of the examples.

use std::path::PathBuf;

/// The path of an example's binary. Cargo builds examples before it runs the tests of a package, but not when a single
/// test is named. It does not say where they are, and the depth of a test below the profile's directory is unspecified.
pub fn binary(name: &str) -> PathBuf {
    let this = std::env::current_exe().expect("the path of the test binary");
    let relative = format!("examples/{name}{}", std::env::consts::EXE_SUFFIX);
    let found = this.ancestors().map(|directory| directory.join(&relative)).find(|path| path.is_file());
    found
        .unwrap_or_else(|| panic!("{relative} is missing: run `cargo build -p zk-examples --examples` first"))
}
