//! `zk generate`. The tests of `zk-recipes` compile and call its output.

use std::io::Write;
use std::path::Path;

const VECTORS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/java");

/// Returns the module and the messages, or else the error.
fn generate(jar: &Path, options: &[&str]) -> Result<(String, String), String> {
    let dir = tempfile::tempdir().unwrap();
    let module = dir.path().join("api.rs");
    let mut command = crate::support::zk_command();
    let output = command.arg("generate").arg(jar).arg("-o").arg(&module).args(options).output().unwrap();
    assert_eq!(output.status.success(), module.exists());
    let messages = String::from_utf8(output.stderr).unwrap();
    std::fs::read_to_string(module).map(|module| (module, messages.clone())).map_err(|_| messages)
}

#[test]
fn the_recorded_module_is_what_the_jar_gives() {
    let (jar, recorded) = (Path::new(VECTORS).join("catalog.jar"), Path::new(VECTORS).join("catalog.rs"));
    let recorded = std::fs::read_to_string(recorded).unwrap();
    assert_eq!(generate(&jar, &[]).unwrap().0, recorded);
    assert_eq!(generate(&jar, &["--interface", "shop.Catalog"]).unwrap().0, recorded);
}

#[test]
fn the_allowlist_decides_which_subclasses_and_exceptions_java_reads() {
    let dir = tempfile::tempdir().unwrap();
    let jar = dir.path().join("api.jar");
    std::fs::copy(Path::new(VECTORS).join("unlisted.jar"), &jar).unwrap();
    let (module, messages) = generate(&jar, &[]).unwrap();
    assert_eq!(
        Vec::from_iter(messages.lines().map(|line| line.split_once("Dubbo 3 ").unwrap().1)),
        ["gets a RuntimeException from Rust: shop.Expired", "reads them as maps: shop.Express"]
    );
    assert!(!module.contains("consumers_allow"));

    let file = std::fs::File::options().read(true).write(true).open(&jar).unwrap();
    let mut archive = zip::ZipWriter::new_append(file).unwrap();
    archive.start_file("security/serialize.allowlist", zip::write::SimpleFileOptions::default()).unwrap();
    archive.write_all(b"# ours\r\n\r\n shop. \r\nother.\r\n").unwrap();
    archive.finish().unwrap();
    let (module, messages) = generate(&jar, &[]).unwrap();
    assert_eq!(messages, "");
    assert!(
        module.contains(r#".consumers_allow("shop.")"#) && module.matches("consumers_allow").count() == 1
    );
}

#[test]
fn bad_input_is_named_and_writes_nothing() {
    let (jar, dir) = (Path::new(VECTORS).join("catalog.jar"), tempfile::tempdir().unwrap());
    let truncated = dir.path().join("truncated.jar");
    std::fs::write(&truncated, &std::fs::read(&jar).unwrap()[..1000]).unwrap();
    for (file, options, cause) in [
        (&truncated, &[][..], "truncated.jar: not a jar"),
        (&dir.path().join("missing.jar"), &[], "missing.jar"),
        (&jar, &["-i", "shop.Catalog.Item"], "no interface shop.Catalog.Item"),
        (&jar, &["-i", "shop.Catalog$Item"], "no interface shop.Catalog$Item"),
    ] {
        let error = generate(file, options).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_default_has_the_values_of_the_constructors_or_says_that_it_lacks_them() {
    let (module, messages) = generate(&Path::new(VECTORS).join("defaults.jar"), &[]).unwrap();
    let module = Vec::from_iter(module.split_whitespace()).join(" ");
    for (class, fields) in [
        ("Purge", "dry_run: true, limit: 7, batch: Some(20),"),
        ("Query", "page_size: 30, text: Default::default(),"),
        ("Reply", "code: 200,"),
        ("Failure", "code: 500,"),
        ("Built", "retries: 3,"),
        ("Unknown", "filled: Default::default(), chosen: Default::default(), clamped: Default::default(),"),
    ] {
        let default = format!("for {class} {{ fn default() -> Self {{ Self {{ {fields} }}");
        assert!(module.contains(&default), "{default} in {module}");
    }
    assert_eq!(
        Vec::from_iter(messages.lines()),
        [
            "zk: the default of shop.Defaults$Missing lacks what the methods that its constructor calls may set",
            "zk: the default of shop.Defaults$Unknown lacks what Java computes for filled, chosen, clamped",
        ]
    );
    assert!(module.contains("Result<Option<JavaMap<String, JavaValue>>, JavaException>"), "{module}");
}
