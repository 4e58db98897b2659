//! The activity summaries and session reports, and what they reveal to whom.

use serde_json::{Value, json};
use zk_proto::{Acl, ErrorCode, MultiOp, Perms, Request};
use zk_test_support::wait_until;
use zk_test_support::wire::{Wire, add_watch, create, create_with_acl, get, set};

use crate::admin_commands::{administrator, call, server_with, session_of};
use crate::open_session;

fn activity(wire: &mut Wire, depth: usize) -> Value {
    call(wire, "activity", json!({ "depth": depth }))["result"].take()
}

/// The row of a table with this value in a column, or null.
fn row<'a>(table: &'a Value, column: &str, value: &str) -> &'a Value {
    table.as_array().unwrap().iter().find(|row| row[column] == value).unwrap_or(&Value::Null)
}

fn rate(row: &Value, measure: &str) -> f64 {
    row["load"][measure].as_f64().unwrap_or(0.0)
}

#[test]
fn load_is_attributed_to_sessions_and_prefixes() {
    let server = server_with(&[]);
    let [mut reader, mut writer, mut watcher] = [(); 3].map(|()| open_session(&server));
    let mut admin = administrator(&server);
    reader.add_auth("digest", b"alice:secret");
    for path in ["/app", "/app/hot", "/app/hot/key", "/app/big"] {
        writer.ok(&create(path, b"", 0));
    }
    watcher.ok(&add_watch("/app/big"));
    let data = vec![0; 10_000];
    // Repeats the load if the machine was so slow that some of it has left the window.
    wait_until("all the load is reported", || {
        reader.pipeline(&vec![get("/app/hot/key", false); 200]).iter().for_each(|_| drop(reader.reply()));
        writer.ok(&set("/app/big", &data));
        writer.ok(&Request::Multi(vec![MultiOp::Check { path: "/app/hot".into(), version: -1 }]));
        watcher.reply().event();
        let report = activity(&mut admin, 2);
        let session = |wire: &Wire| row(&report["sessions"], "session", &wire.session.to_string());
        let prefix = |name| row(&report["prefixes"], "name", name);
        let (reader, writer, watcher) = (session(&reader), session(&writer), session(&watcher));
        assert_eq!(
            (&watcher["load"]["watches"], &prefix("/app/big")["load"]["watches"]),
            (&json!(1), &json!(1))
        );
        assert!(!report.to_string().contains("secret"));
        reader["identities"] == json!(["digest:alice"])
            && (&reader["operation"], &reader["path"]) == (&json!("getData"), &json!("/app/hot/key"))
            && rate(reader, "requests") > 10.0 * rate(writer, "requests")
            && rate(writer, "bytes_in") > rate(reader, "bytes_in")
            && rate(reader, "writes") == 0.0
            && rate(watcher, "events") > 0.0
            && rate(prefix("/app/big"), "events") > 0.0
            && rate(prefix("/app/hot"), "requests") > rate(reader, "requests")
            && rate(&report["hosts"][0], "requests") > rate(reader, "requests")
    });
    for depth in [0, 6] {
        assert_eq!(
            call(&mut admin, "activity", json!({ "depth": depth }))["refusal"]["kind"],
            "bad_arguments"
        );
    }
}

#[test]
fn slow_and_large_requests_outlive_their_session() {
    let server = server_with(&[("activity.slowRequestMs", "0"), ("activity.largeRequestBytes", "5000")]);
    let mut wire = open_session(&server);
    wire.ok(&create("/small", &[0; 4000], 0));
    wire.ok(&create("/large", &[0; 6000], 0));
    wire.ok(&get("/small", false));
    wire.ok(&get("/large", false));
    wire.ok(&set("/small", b""));
    wire.ok(&Request::CloseSession);
    let report = activity(&mut administrator(&server), 1);
    let (request, reply) =
        (row(&report["large"], "operation", "create"), row(&report["large"], "operation", "getData"));
    assert_eq!(report["large"].as_array().unwrap().len(), 2);
    assert!(request["path"] == "/large" && request["request_bytes"].as_u64() > Some(6000), "{request}");
    assert!(reply["path"] == "/large" && reply["reply_bytes"].as_u64() > Some(6000), "{reply}");
    let slow = row(&report["slow"], "operation", "setData");
    assert!(slow["path"] == "/small" && slow["session"] == wire.session.to_string(), "{slow}");
}

#[test]
fn watches_are_reported_without_summaries_and_sampled_in_a_large_table() {
    let server = server_with(&[("activity.enabled", "false"), ("activity.slowRequestMs", "0")]);
    let mut wire = open_session(&server);
    for (prefix, count) in [("/many", 10_500), ("/few", 1_500)] {
        let paths: Vec<_> = (0..count).map(|index| format!("{prefix}/{index}")).collect();
        for paths in paths.chunks(500) {
            let requests: Vec<_> = paths.iter().map(|path| add_watch(path)).collect();
            wire.pipeline(&requests).iter().for_each(|_| assert_eq!(wire.reply().err, ErrorCode::OK));
        }
    }
    let mut admin = administrator(&server);
    let report = activity(&mut admin, 1);
    assert_eq!((&report["enabled"], &report["slow"]), (&json!(false), &json!([])));
    assert_eq!(
        (rate(&report["sessions"][0], "watches"), rate(&report["sessions"][0], "requests")),
        (12_000.0, 0.0)
    );
    assert_eq!(report["watches_estimated"], true);
    assert!((rate(row(&report["prefixes"], "name", "/few"), "watches") - 1500.0).abs() < 10.0, "{report}");
    let shown = call(&mut admin, "session.show", session_of(&wire))["result"].take();
    assert_eq!(shown["connection"]["watch_count"], 12_000);
    assert_eq!(shown["watches"].as_array().unwrap().len(), 10_000);
}

#[test]
fn sessions_are_listed_after_a_cursor_and_shown_without_a_connection() {
    let server = server_with(&[]);
    let (mut first, second) = (open_session(&server), open_session(&server));
    first.ok(&create("/lock", b"", 1));
    first.ok(&get("/lock", true));
    let mut admin = administrator(&server);
    let shown = call(&mut admin, "session.show", session_of(&first))["result"].take();
    assert_eq!(shown["connection"]["address"], first.socket.local_addr().unwrap().to_string());
    assert_eq!(shown["watches"], json!([{ "path": "/lock", "modes": ["data"] }]));
    let page =
        call(&mut admin, "session.list", json!({ "after": first.session.to_string() }))["result"].take();
    let listed: Vec<_> =
        page["sessions"].as_array().unwrap().iter().map(|row| row["session"].clone()).collect();
    assert_eq!(listed, [second.session.to_string(), admin.session.to_string()]);
    server.drop_connection(first.session);
    first.assert_closed();
    let shown = call(&mut admin, "session.show", session_of(&first))["result"].take();
    assert_eq!((&shown["connection"], &shown["ephemerals"]), (&Value::Null, &json!(["/lock"])));
}

#[test]
fn other_clients_see_only_what_the_whitelist_and_the_acls_offer() {
    for (whitelist, sees_sessions, sees_paths) in [
        (None, false, false),
        (Some("dump,wchc"), false, false),
        (Some("cons,dump"), true, false),
        (Some("*"), true, true),
    ] {
        let mut settings = vec![("activity.slowRequestMs", "0"), ("activity.largeRequestBytes", "0")];
        settings.extend(whitelist.map(|words| ("4lw.commands.whitelist", words)));
        let server = server_with(&settings);
        let mut owner = open_session(&server);
        owner.add_auth("digest", b"alice:password");
        owner.ok(&create_with_acl("/private", b"", 0, vec![Acl::new(Perms::ALL, "auth", "")]));
        owner.ok(&create("/private/hidden", b"", 1));
        owner.ok(&get("/private/hidden", true));
        let everything = |wire: &mut Wire| {
            [
                ("activity", json!({ "depth": 2 })),
                ("session.list", json!({})),
                ("session.show", session_of(&owner)),
            ]
            .map(|(command, arguments)| call(wire, command, arguments))
        };
        let replies = everything(&mut open_session(&server));
        for reply in &replies {
            assert_eq!(reply["refusal"]["kind"] == "denied", !sees_sessions, "{whitelist:?} {reply}");
        }
        let text = json!(replies).to_string();
        assert_eq!(text.contains("/private"), sees_paths, "{whitelist:?} {text}");
        assert_eq!(text.contains("/private/…"), sees_paths, "{whitelist:?} {text}");
        assert!(!text.contains("hidden") && !text.contains("alice"), "{whitelist:?} {text}");
        let text = json!(everything(&mut administrator(&server))).to_string();
        assert!(text.contains("/private/hidden") && text.contains(r#""digest:alice""#), "{text}");
    }
}
