//! A console that several users share behind a proxy: tokens, identities, addresses and the audit log.

use std::path::PathBuf;
use std::process::Stdio;

use serde_json::{Value, json};
use zk_test_support::wait_until;

use super::Console;
use crate::support::{Fixture, Running, outcome};

const READER: &str = "reader-secret-0123456789";
const WRITER: &str = "writer-secret-0123456789";
const PROXY: &str = "proxy-secret-0123456789";
const TOKENS: &str = "--read-token-file read --write-token-file write";
const IDENTITY: &str = "--user-header X-User --proxy-secret-file proxy --writer ann";
const PUBLIC: &str = "--public-url https://Ops.example.test:443/tools/zk";

/// A server, and a directory with the secrets and the console's standard error.
struct Team {
    zk: Fixture,
    dir: tempfile::TempDir,
}

impl Team {
    fn new() -> Self {
        let team = Team { zk: Fixture::new(), dir: tempfile::tempdir().unwrap() };
        team.write("read", &format!("bob:{READER}\n"));
        team.write("write", &format!("\u{feff}# the team\r\n\r\nann: {WRITER} \r\n"));
        team.write("proxy", PROXY);
        team
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("new"), text).unwrap();
        std::fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    fn command(&self, options: &str) -> std::process::Command {
        let mut command = self.zk.command(&format!("ui --json {options}").split(' ').collect::<Vec<_>>());
        command.current_dir(&self.dir);
        command
    }

    /// `credentials` are the headers of a user who may write.
    fn start(&self, options: &str, credentials: &str) -> Console {
        let log = std::fs::File::create(self.path("log")).unwrap();
        let mut child = self.command(options).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let stdout = child.stdout.take().unwrap();
        let process = Running::new(child, stdout);
        let printed: Value = serde_json::from_str(&process.expect("url")).unwrap();
        assert!(!printed.to_string().contains("secret") && !printed.to_string().contains("token"));
        let console = Console {
            _process: process,
            address: printed["listen"].as_str().unwrap().into(),
            headers: format!("Host: ops.example.test\r\n{credentials}"),
        };
        wait_until("the console is connected", || console.status("GET /api/node?path=/") == 200);
        console
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap()
    }
}

fn token(secret: &str) -> String {
    format!("X-Console-Token: {secret}")
}

fn with_token(console: &Console, request: &str, secret: &str) -> u16 {
    console.status_with(request, &format!("Host: ops.example.test\r\n{}", token(secret)))
}

#[test]
fn unsafe_options_and_token_files_are_refused_without_quoting_a_secret() {
    let team = Team::new();
    team.write("short", "ann:secret");
    team.write("no-token", &format!("bob:{READER}\ncarl.smith@example.com"));
    team.write("no-name", &format!(" :{READER}"));
    team.write("reversed", &format!("{READER}:carl.smith@example.com"));
    team.write("empty", "# nobody\n");
    team.write("twice", &format!("ann:{WRITER}\nbob:{WRITER}"));
    team.write("large", &"#".repeat(70_000));
    for (options, cause) in [
        (format!("--listen 127.0.0.2 {TOKENS}"), "--listen needs --public-url"),
        (PUBLIC.into(), "--public-url needs"),
        (format!("{PUBLIC} --write"), "--public-url needs"),
        (format!("--public-url http://ops.example.test {TOKENS}"), "use https"),
        (format!("--public-url ops.example.test/zk {TOKENS}"), "expected https://"),
        (format!("--public-url https://ops.example.test:99999 {TOKENS}"), "expected https://"),
        (format!("--public-url https://ops.example.test/a/../b {TOKENS}"), "the path must"),
        ("--read-token-file read --write".into(), "cannot be used with"),
        (format!("{PUBLIC} {IDENTITY} --write"), "cannot be used with"),
        (format!("{PUBLIC} {IDENTITY} {TOKENS}"), "cannot be used with"),
        (format!("{TOKENS} --writer ann"), "--writer"),
        (format!("{PUBLIC} --user-header X-User"), "--proxy-secret-file"),
        (IDENTITY.into(), "--public-url"),
        (format!("{PUBLIC} --user-header Authorization --proxy-secret-file proxy"), "carries a secret"),
        ("--read-token-file read --write-token-file read".into(), "a token in common"),
        ("--read-token-file short".into(), "short: line 1: expected NAME:TOKEN"),
        ("--read-token-file reversed".into(), "reversed: line 1: expected NAME:TOKEN"),
        ("--read-token-file no-token".into(), "no-token: line 2: expected NAME:TOKEN"),
        ("--write-token-file no-token".into(), "no-token: line 2: expected NAME:TOKEN"),
        ("--write-token-file no-name".into(), "no-name: line 1: expected NAME:TOKEN"),
        (format!("{PUBLIC} --user-header X-User --proxy-secret-file read"), "line 1: expected only a secret"),
        (format!("{PUBLIC} {IDENTITY},bob"), "repeat --writer"),
        (format!("{PUBLIC} {IDENTITY} --writer="), "expected one name"),
        (format!("{PUBLIC} {IDENTITY}{}", "n".repeat(254)), "expected one name"),
        ("--read-token-file empty".into(), "no token found"),
        ("--read-token-file twice".into(), "line 2: an earlier line has the same token"),
        ("--read-token-file large".into(), "exceeds the limit"),
        ("--read-token-file missing".into(), "missing: "),
    ] {
        let (code, _, errors) = outcome(&mut team.command(&options));
        assert!(code != 0 && errors.contains(cause), "{options}: {errors}");
        assert!(!errors.contains(":secret") && !errors.contains("0123456789"), "{errors}");
    }
}

#[test]
fn the_public_address_works_with_and_without_its_prefix_and_no_other_does() {
    let team = Team::new();
    let console = team.start(&format!("{PUBLIC} {TOKENS}"), &token(WRITER));
    for path in ["/", "/app.js", "/api/session", "/healthz"] {
        for prefix in ["", "/", "/tools/zk"] {
            assert_eq!(console.status(&format!("GET {prefix}{path}")), 200, "{prefix}{path}");
        }
    }
    assert_eq!([console.status("GET /tools/zk"), console.status("GET /tools/zkx/")], [307, 404]);
    for (headers, status) in [
        ("Host: OPS.example.test:8443\r\nOrigin: https://ops.example.test", 200),
        ("Host: 127.0.0.1:1\r\nOrigin: https://ops.example.test", 200),
        ("Host: localhost:1\r\nOrigin: http://localhost:1", 200),
        ("Host: ops.example.test\r\nOrigin: http://ops.example.test", 403),
        ("Host: ops.example.test\r\nOrigin: https://ops.example.test:8443", 403),
        ("Host: ops.example.test\r\nOrigin: null", 403),
        ("Host: other.test\r\nX-Forwarded-Host: ops.example.test", 403),
        ("Host: ops.example.test.other.test", 403),
    ] {
        for request in ["GET /app.js", "GET /api/session"] {
            let (found, reply) = console.send(request, &format!("{headers}\r\n{}", token(READER)), "");
            assert_eq!(found, status, "{headers}");
            assert!(status == 200 || reply["error"].as_str().unwrap().contains("--public-url"), "{reply}");
        }
    }
    assert_eq!(console.status_with("GET /healthz", "Host: 10.1.2.3:8181"), 200);
    drop(team.zk);
    wait_until("the outage is noticed", || console.status("GET /api/node?path=/") == 503);
    assert_eq!(console.status("GET /healthz"), 200);
}

#[test]
fn read_tokens_cannot_write_and_tokens_are_rotated_without_a_restart() {
    let team = Team::new();
    let console = team.start(&format!("{PUBLIC} {TOKENS}"), &token(WRITER));
    let session = console.get("session");
    assert_eq!([&session["user"], &session["write"]], [&json!("ann"), &json!(true)]);
    let as_reader = format!("Host: localhost\r\nAuthorization: Bearer {READER}");
    assert_eq!(console.send("GET /api/session", &as_reader, "").1["write"], false);
    for request in ["POST /api/node", "PUT /api/acl", "POST /api/providers/drain", "POST /api/sessions/close"]
    {
        assert_eq!(with_token(&console, &format!("{request}?path=/a"), READER), 403, "{request}");
    }
    for wrong in ["", "ann", &WRITER[..20], &format!("ann:{WRITER}")] {
        assert_eq!(with_token(&console, "GET /api/session", wrong), 401, "{wrong}");
    }
    assert_eq!(console.status("POST /api/node?path=/a"), 200);

    let new = "rotated-secret-0123456789";
    team.write("write", &format!("ann:{new}\nbob:{READER}"));
    wait_until("the old token is refused", || console.status("GET /api/session") == 401);
    assert_eq!(
        [new, READER].map(|secret| with_token(&console, "POST /api/node?path=/b", secret)),
        [200, 403]
    );
    assert_eq!(with_token(&console, "GET /api/session", READER), 200);
    assert_eq!(team.log().matches("the token of \"bob\" is in both token files").count(), 1);
    team.write("write", &format!("ann:{new}\ncarl.smith@example.com"));
    wait_until("an invalid file grants nothing", || with_token(&console, "GET /api/session", new) == 401);
    assert!(team.log().contains("its tokens are refused until it is fixed"));
    let (status, reply) = console.call("GET /api/session", "");
    assert!(status == 401 && reply["error"].as_str().unwrap().contains("log may say more"), "{reply}");
    assert!(!team.log().contains("0123456789"));
    assert_eq!(with_token(&console, "GET /api/session", READER), 200);
}

#[test]
fn a_user_name_is_trusted_only_once_and_with_the_secret_of_the_proxy() {
    let team = Team::new();
    let secret = format!("X-Console-Proxy-Secret: {PROXY}");
    let console =
        team.start(&format!("{PUBLIC} {IDENTITY}"), &format!("{secret}\r\nX-User: ann\r\n{}", token("-")));
    assert_eq!(console.get("session")["user"], "ann");
    for (from, to, read, cause) in [
        ("X-User: ann", "X-User: bob", 200, "read-only"),
        ("X-Console-Token", "Other", 200, "request forgery"),
        ("X-Console-Proxy-Secret", "Other", 403, "X-Console-Proxy-Secret is missing or wrong"),
        (PROXY, WRITER, 403, "X-Console-Proxy-Secret is missing or wrong"),
        ("X-User", "X_User", 403, "no user name"),
        ("X-User: ann", "X-User:", 403, "no user name"),
        ("X-User: ann", "X-User: ann\r\nX-User: bob", 403, "repeated"),
        ("X-User: ann", "X-User: ann, bob", 403, "one name"),
        ("Host", "Origin: https://other.test\r\nHost", 403, "cross-origin"),
    ] {
        let headers = console.headers.replace(from, to);
        assert_eq!(console.status_with("GET /api/session", &headers), read, "{to}");
        let (status, reply) = console.send("POST /api/node?path=/a", &headers, "");
        assert!(status == 403 && reply["error"].as_str().unwrap().contains(cause), "{to}: {reply}");
    }
    assert_eq!(console.status("POST /api/node?path=/a"), 200);
    assert!(!team.log().contains("0123456789"));
}

#[test]
fn every_attempt_to_make_a_change_is_logged_as_one_line_without_secrets() {
    let team = Team::new();
    team.zk.create_jobs(2, |number| ["failed", "succeeded"][number]);
    let console = team.start(&format!("{PUBLIC} {TOKENS}"), &token(WRITER));
    console.call("POST /api/node?path=/a", "data-secret");
    console.call("POST /api/node?path=/a", "");
    console.call("PUT /api/acl?path=/a", "digest:ann:acl-secret");
    console.call("POST /api/jobs/retry?path=/jobs", r#"["job-0000", "job-0001"]"#);
    with_token(&console, "DELETE /api/node?path=/a%0A%7B%22user%22%1B%5B2J%C2%9B%E2%80%AE", READER);
    with_token(
        &console,
        &format!("DELETE /api/node?path=/{}&token={WRITER}", "x".repeat(9000)),
        "wrong-secret",
    );
    console.call("POST /api/node?path=/a.tag-router", "tags: [{name: rule-secret}]");
    let log = team.log();
    assert!(!log.contains("secret") && !log.contains(['\x1b', '\u{9b}', '\u{202e}']), "{log}");
    assert!(log.len() < 5000, "{log}");
    let entries: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let summary: Vec<_> = entries.iter().map(|it| json!([it["user"], it["audit"], it["outcome"]])).collect();
    assert_eq!(
        json!(summary),
        json!([
            ["ann", "POST node", "done"],
            ["ann", "POST node", "failed"],
            ["ann", "PUT acl", "failed"],
            ["ann", "POST jobs/retry", "partial"],
            ["bob", "DELETE node", "refused"],
            [null, "DELETE node", "refused"],
            ["ann", "POST node", "failed"],
        ])
    );
    assert_eq!(entries[0]["target"], json!({ "path": "/a", "bytes": 11 }));
    assert_eq!(entries[3]["target"]["jobs"], json!(["job-0000", "job-0001"]));
    assert_eq!(entries[4]["target"]["path"], "/a\n{\"user\"\x1b[2J\u{9b}\u{202e}");
}

#[test]
fn what_a_reply_quotes_from_a_node_is_not_logged() {
    let team = Team::new();
    let (rule, tags) = ("/dubbo/config/dubbo/a.B::.condition-router", "/dubbo/config/dubbo/shop.tag-router");
    let provider: zk_recipes::dubbo::Url = "tri://10.0.0.1:1/a.B?application=shop".parse().unwrap();
    team.zk.run(&["create", "--parents", &format!("/dubbo/a.B/providers/{}", provider.node_name())]);
    team.zk.run(&["create", "--parents", rule, "conditions: ['= rule-secret => = =']"]);
    team.zk.run(&["create", tags, "tags: [{name: tag-secret, addresses: ['10.0.0.1:1']}]"]);
    team.zk.create_jobs(2, |number| ["failed", "succeeded"][number]);
    let console = team.start(&format!("{PUBLIC} {TOKENS}"), &token(WRITER));
    let expect_quote = |request: &str, body, expected| {
        let (status, reply) = console.call(request, body);
        assert!(status == expected && reply.to_string().contains("secret"), "{request}: {reply}");
    };
    let drain = "POST /api/providers/drain?path=/dubbo/a.B&address=10.0.0.1:1";
    expect_quote(drain, "", 400);
    team.zk.run(&["delete", rule]);
    expect_quote(drain, "", 422);
    expect_quote(&format!("{drain}&force=true"), "", 200);
    expect_quote("POST /api/jobs/retry?path=/jobs", r#""body-secret""#, 400);
    console.call("POST /api/jobs/retry?path=/jobs", r#"["job-0000", "job-0001"]"#);
    console.call("POST /api/node?path=/jobs", "");
    assert!(!team.log().contains("secret"), "{}", team.log());
    let entries: Vec<Value> = team.log().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(entries[2]["result"], json!({ "rules": [rule] }));
    assert_eq!(entries[4]["result"], json!({ "changed": 1, "unchanged": 1, "unchanged_ids": ["job-0001"] }));
    assert_eq!(entries[5]["error"], "/jobs: node already exists");
}

#[test]
fn failed_sign_ins_are_logged_sparingly_without_the_token_and_lock_nobody_out() {
    let team = Team::new();
    let console = team.start(&format!("{PUBLIC} {TOKENS}"), &token(WRITER));
    // A page that is signed out sends this.
    assert_eq!(with_token(&console, "GET /api/session", "none"), 401);
    assert_eq!(team.log(), "");
    for number in 0..50 {
        assert_eq!(with_token(&console, "GET /api/session", &format!("wrong-secret-{number}")), 401);
        assert_eq!(with_token(&console, "POST /api/node?path=/a", "wrong-secret"), 401);
    }
    assert_eq!(console.status("POST /api/node?path=/a"), 200);
    let log = team.log();
    let first: Value = serde_json::from_str(log.lines().next().unwrap()).unwrap();
    assert_eq!([&first["audit"], &first["outcome"], &first["peer"]], ["sign-in", "refused", "127.0.0.1"]);
    assert!(log.lines().count() < 50 && log.contains("done") && !log.contains("secret"), "{log}");
}
