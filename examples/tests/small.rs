//! The small examples print the transcripts in examples/README.md.

mod common;

use std::path::Path;
use std::process::{Command, Stdio};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const COMMAND: &str = "$ cargo run --example ";

/// An example's name and expected output.
#[derive(Debug, PartialEq, Eq)]
struct Transcript {
    name: String,
    output: String,
}

/// The transcripts of the section "Short examples": blocks of text whose first line is the command.
fn transcripts(readme: &str) -> Vec<Transcript> {
    let section =
        readme.split("\n## ").find(|section| section.starts_with("Short examples\n")).unwrap_or_default();
    let blocks = section.split("```").skip(1).step_by(2);
    let transcript = |block: &str| {
        let text = block.strip_prefix("console\n")?.strip_prefix(COMMAND)?;
        let (name, output) = text.split_once('\n')?;
        Some(Transcript { name: name.to_owned(), output: output.to_owned() })
    };
    blocks.filter_map(transcript).collect()
}

/// The names of the examples that the manifest declares under `small/`.
fn declared(manifest: &str) -> Vec<String> {
    let paths = manifest.lines().filter_map(|line| line.strip_prefix("path = \"small/"));
    paths.filter_map(|path| path.strip_suffix(".rs\"")).map(str::to_owned).collect()
}

#[test]
fn every_example_prints_what_the_readme_says() {
    let readme = std::fs::read_to_string(Path::new(ROOT).join("examples/README.md")).expect("README.md");
    let manifest = std::fs::read_to_string(Path::new(ROOT).join("examples/Cargo.toml")).expect("Cargo.toml");
    let transcripts = transcripts(&readme);
    let mut names: Vec<&str> = transcripts.iter().map(|transcript| transcript.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, declared(&manifest), "the README's examples differ from the manifest's");
    assert!(!names.is_empty());

    // Run them concurrently, because they spend most of their time waiting.
    let start = |transcript: &Transcript| {
        let command = Command::new(common::binary(&transcript.name))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        command.expect("the example starts")
    };
    let running: Vec<_> = transcripts.iter().map(start).collect();
    for (transcript, process) in transcripts.iter().zip(running) {
        let done = process.wait_with_output().expect("the example exits");
        let errors = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{}: {errors}", transcript.name);
        assert_eq!(String::from_utf8_lossy(&done.stdout), transcript.output, "{}: {errors}", transcript.name);
    }
}

#[test]
fn the_examples_use_only_the_dependencies_that_the_readme_lists() {
    let read = |path: &str| std::fs::read_to_string(Path::new(ROOT).join("examples").join(path)).expect(path);
    let (manifest, readme) = (read("Cargo.toml"), read("README.md"));
    let (_, dependencies) = manifest.split_once("[dependencies]\n").expect("dependencies");
    let available =
        dependencies.lines().filter_map(|line| Some(line.split_once(['.', ' '])?.0)).chain(["zk-examples"]);
    let unlisted: Vec<_> = available.filter(|name| !readme.contains(&format!("\n{name} = "))).collect();
    for example in declared(&manifest) {
        let source = read(&format!("small/{example}.rs"));
        for name in &unlisted {
            assert!(!source.contains(&format!("{}::", name.replace('-', "_"))), "{example} uses {name}");
        }
    }
}

#[test]
fn transcripts_are_extracted_only_from_the_short_examples_section() {
    let readme = "# A\n## Other\n```console\n$ cargo run --example no\n1\n```\n## Short examples\nText\n```console\n\
                  $ cargo run --example yes\none\ntwo\n```\n```rust\nno\n```\n## More\n";
    let found = Transcript { name: "yes".into(), output: "one\ntwo\n".into() };
    assert_eq!(transcripts(readme), [found]);
}
