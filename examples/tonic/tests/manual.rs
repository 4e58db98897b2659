//! docs/tonic.md shows this package's programs verbatim.

#[test]
fn the_manual_contains_the_files_of_this_package() {
    let manual = include_str!("../../../docs/tonic.md");
    for (path, language, text) in [
        ("greeter.proto", "proto", include_str!("../greeter.proto")),
        ("src/bin/provider.rs", "rust,ignore", include_str!("../src/bin/provider.rs")),
        ("src/bin/consumer.rs", "rust,ignore", include_str!("../src/bin/consumer.rs")),
    ] {
        assert!(
            manual.contains(&format!("`{path}`:\n\n```{language}\n{text}```")),
            "copy {path} into docs/tonic.md"
        );
    }
}
