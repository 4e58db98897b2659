//! `zk check-rule`.

#[test]
fn the_exit_code_distinguishes_valid_rules_invalid_rules_and_missing_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rule.yaml");
    let check = || {
        let output = crate::support::zk_command().arg("check-rule").arg(&file).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(check(), (1, String::new()));
    std::fs::write(&file, "\u{feff}force: true\r\nconditions: ['=> host != 10.0.0.1']\r\n").unwrap();
    assert_eq!(check(), (0, String::new()));
    std::fs::write(&file, "forse: true\nconditions: ['=> host != 10.0.0.1']").unwrap();
    assert_eq!(check(), (3, "unknown key `forse` is ignored\n".into()));
}
