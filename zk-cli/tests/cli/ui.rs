//! Access checks and edits of `zk ui`. The `console` interop check tests the page in a browser.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use zk_recipes::testing::FaultProxy;
use zk_test_support::wait_until;

use crate::support::{Fixture, Running};

mod access;
mod dubbo;

struct Console {
    _process: Running,
    address: String,
    /// Valid `Host` and `Authorization` headers.
    headers: String,
}

impl Console {
    fn start(zk: &Fixture, args: &[&str]) -> Self {
        Console::attach(zk.start(args))
    }

    fn attach(process: Running) -> Self {
        let url = process.expect("http://127.0.0.1:");
        let (address, token) = url["http://".len()..].split_once("/#token=").unwrap();
        let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}");
        let console = Console { _process: process, address: address.into(), headers };
        wait_until("the console is connected", || console.status("GET /api/node?path=/") == 200);
        console
    }

    fn status(&self, request: &str) -> u16 {
        self.status_with(request, &self.headers)
    }

    fn status_with(&self, request: &str, headers: &str) -> u16 {
        self.send(request, headers, "").0
    }

    fn call(&self, request: &str, body: &str) -> (u16, Value) {
        self.send(request, &format!("{}\r\nContent-Length: {}", self.headers, body.len()), body)
    }

    /// The reply of a request that must succeed.
    fn get(&self, route: &str) -> Value {
        let (status, reply) = self.call(&format!("GET /api/{route}"), "");
        assert_eq!(status, 200, "{route}: {reply}");
        reply
    }

    fn send(&self, request: &str, headers: &str, body: &str) -> (u16, Value) {
        send(&self.address, request, headers, body)
    }
}

fn send(address: &str, request: &str, headers: &str, body: &str) -> (u16, Value) {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    (
        head.split(' ').nth(1).unwrap().parse().unwrap(),
        serde_json::from_str(body).unwrap_or_else(|_| body.into()),
    )
}

#[test]
fn requests_need_the_token_and_a_local_host_and_origin() {
    let zk = Fixture::new();
    let console = Console::start(&zk, &["ui"]);
    for (from, to, status) in [
        ("Bearer ", "Bearer 0", 401),
        ("Authorization", "Other", 401),
        ("127.0.0.1", "localhost.invalid", 403),
        ("Host", "Origin: http://127.0.0.1:1\r\nHost", 403),
        ("Host", "Origin: null\r\nHost", 403),
        ("127.0.0.1", "localhost", 200),
    ] {
        assert_eq!(
            console.status_with("GET /api/session", &console.headers.replace(from, to)),
            status,
            "{to}"
        );
    }
    for method in ["POST", "PUT", "DELETE"] {
        assert_eq!(console.status(&format!("{method} /api/node?path=/a")), 403);
    }
    zk.script("create /secret x world:anyone:a");
    assert_eq!(console.status("GET /api/node?path=/secret"), 403);
}

#[test]
fn edits_require_the_node_that_was_read() {
    let zk = Fixture::new();
    let console = Console::start(&zk, &["ui", "--write"]);
    let create = || zk.json(&["create", "/a", "data"])["stat"]["cZxid"].as_i64().unwrap();
    let put =
        |version, czxid| console.status(&format!("PUT /api/node?path=/a&version={version}&czxid={czxid}"));
    let old = create();
    zk.run(&["delete", "/a"]);
    let new = create();
    assert_eq!([put(0, old), put(-1, new), put(0, new), put(0, new)], [409, 409, 200, 409]);
    zk.run(&["acl", "set", "/a", "ip:127.0.0.1:cr"]);
    assert_eq!(console.status("POST /api/node?path=/a/b"), 200);
    assert_eq!(zk.run(&["acl", "get", "/a/b"]), "ip:127.0.0.1:cr\n");
}

#[test]
fn every_change_needs_write_mode() {
    let zk = Fixture::new();
    zk.create_jobs(1, |_| "failed");
    let console = Console::start(&zk, &["ui"]);
    for route in [
        "POST /api/jobs/retry",
        "POST /api/jobs/cancel",
        "POST /api/jobs/pause",
        "POST /api/jobs/start",
        "POST /api/job/event",
        "POST /api/schedules/run",
        "POST /api/schedules/suspend",
        "POST /api/schedules/resume",
        "PUT /api/acl",
        "DELETE /api/subtree",
    ] {
        assert_eq!(console.call(&format!("{route}?path=/jobs"), r#"["job-0000"]"#).0, 403, "{route}");
    }
    assert_eq!(console.status("GET /api/jobs/pause?path=/jobs"), 400);
    assert_eq!(zk.json(&["job", "stats"])["settings"]["paused"], false);
}

/// The server's count of received requests.
fn received(zk: &Fixture) -> u64 {
    let mut stream = std::net::TcpStream::connect(zk.server.connect_string()).unwrap();
    stream.write_all(b"srvr").unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply.lines().find_map(|line| line.strip_prefix("Received: ")).unwrap().parse().unwrap()
}

#[test]
fn tabs_are_served_from_watches() {
    let zk = Fixture::new();
    zk.create_jobs(300, |_| "pending");
    let locks = (0..200).flat_map(|n| [format!("/locks/{n}"), format!("/locks/{n}/lock-0000000000")]);
    zk.create_all(["/locks".to_owned()].into_iter().chain(locks), |_| String::new());
    let console = Console::start(&zk, &["ui"]);
    let lock = || console.get("recipes?path=/&search=/locks/199")["views"][0]["summary"].clone();
    let pending = || console.get("jobs?path=/jobs")["counts"]["pending"].clone();
    let poll_every_page = || {
        for route in [
            "coordination?path=/",
            "recipe?path=/locks/7",
            "job?path=/jobs&id=job-0007",
            "children?path=/locks",
            "node?path=/locks",
        ] {
            console.get(route);
        }
        (lock(), pending())
    };
    wait_until("every job is read", || pending() == 300);
    poll_every_page();

    let before = received(&zk);
    for _ in 0..20 {
        assert_eq!(poll_every_page(), (json!("1 holder, 0 waiters"), json!(300)));
    }
    zk.run(&["create", "/locks/199/lock-0000000001"]);
    zk.run(&["job", "cancel", "job-0001"]);
    wait_until("the changes are shown", || poll_every_page() == (json!("1 holder, 1 waiter"), json!(299)));
    // Rereading the locks or the jobs even once would take more.
    let requests = received(&zk) - before;
    assert!(requests < 200, "{requests} requests");

    zk.run(&["delete", "-r", "/locks/199"]);
    wait_until("the lock is gone", || lock().is_null());
}

#[test]
fn changes_during_an_outage_are_shown_afterwards() {
    let zk = Fixture::new();
    zk.create_jobs(2, |_| "pending");
    zk.script("create /lock\ncreate -s /lock/lock-");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let proxy = runtime.block_on(FaultProxy::start(zk.server.connect_string().parse().unwrap())).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_zk"));
    let mut child =
        command.args(["ui", "--connect", &proxy.connect_string()]).stdout(Stdio::piped()).spawn().unwrap();
    let stdout = child.stdout.take().unwrap();
    let console = Console::attach(Running::new(child, stdout));
    let shows = |lock: &str, jobs: &str| {
        let (_, reply) = console.call("GET /api/coordination?path=/", "");
        reply["views"][0]["summary"] == lock && reply["views"][1]["summary"] == jobs
    };
    wait_until("both recipes are shown", || shows("1 holder, 0 waiters", "0 workers, 2 pending"));
    proxy.refuse();
    proxy.cut();
    wait_until("the cache is no longer served", || console.status("GET /api/coordination?path=/") == 503);
    zk.run(&["create", "-s", "/lock/lock-"]);
    zk.run(&["delete", "/jobs/tasks/job-0000"]);
    proxy.heal();
    wait_until("the changes are shown", || shows("1 holder, 1 waiter", "0 workers, 1 pending"));
}

#[test]
fn lists_are_paged_and_searched_in_full() {
    let zk = Fixture::new();
    let services = (0..70).flat_map(|n| [format!("/dubbo/S{n:02}"), format!("/dubbo/S{n:02}/providers")]);
    let items = (0..250).map(|n| format!("/q/queue-{n:010}"));
    zk.create_all(["/dubbo", "/q"].map(String::from).into_iter().chain(services).chain(items), str::to_owned);
    let console = Console::start(&zk, &["ui"]);
    let overview = console.get("recipes?path=/");
    assert_eq!(overview["kinds"], json!({ "queue": 1, "service": 70 }));
    assert_eq!(overview["views"].as_array().unwrap().len(), 3);
    let last = console.get("recipes?path=/&kind=service&page=99");
    assert_eq!((&last["paging"]["page"], &last["views"][9]["path"]), (&json!(2), &json!("/dubbo/S69")));
    for query in ["page=2", "search=/q/queue-0000000249"] {
        let reply = console.get(&format!("recipe?path=/q&{query}"));
        assert_eq!(reply["view"]["entries"].as_array().unwrap().last().unwrap()["id"], "queue-0000000249");
    }
    let found = console.get("search?path=/&filter=queue-&page=2");
    assert_eq!((&found["total"], &found["partial"]), (&json!(250), &json!(false)));
    assert_eq!(console.status("GET /api/recipes?path=/&kind=other"), 400);
}

#[test]
fn searches_match_the_text_that_is_displayed() {
    let zk = Fixture::new();
    let provider = "/dubbo/a.B%24C/providers/tri%3A%2F%2F127.0.0.1%3A20880%2Fa.B%24C";
    zk.run(&["create", "--parents", provider]);
    zk.run(&["job", "submit", "p", "--id", "first"]);
    zk.run(&["job", "submit", "p", "--id", "second", "--after", "first"]);
    let console = Console::start(&zk, &["ui"]);
    for text in ["127.0.0.1:20880", "TRI://127", "1%253A20880", "providers/tri:"] {
        let found = console.get(&format!("search?path=/&filter={text}"));
        assert_eq!((&found["total"], &found["rows"][0]["path"]), (&json!(1), &json!(provider)), "{text}");
    }
    assert_eq!(console.get("children?path=/dubbo/a.B%2524C/providers&filter=127.0.0.1:20880")["total"], 1);
    assert_eq!(console.get("search?path=/&filter=/dubbo/a.B$C")["total"], 1);
    assert_eq!(console.get("recipes?path=/&search=/dubbo/a.B$C")["paging"]["total"], 1);
    wait_until("the job's detail matches", || {
        console.get("jobs?path=/jobs&search=after+first")["jobs"][0]["id"] == "second"
    });
}

#[test]
fn the_reason_for_a_wait_follows_the_queue_and_schedules_can_be_operated() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "p", "--id", "a", "--key", "tenant", "--delay", "1h"]);
    zk.run(&["job", "submit", "p", "--id", "b", "--key", "tenant"]);
    zk.run(&["job", "schedule", "add", "s", "p", "--cron", "@yearly"]);
    let console = Console::start(&zk, &["ui", "--write"]);
    wait_until("both jobs match", || console.get("jobs?path=/jobs&search=tenant")["paging"]["total"] == 2);
    let reason = |id: &str| console.get(&format!("job?path=/jobs&id={id}"))["waiting"]["reason"].clone();
    assert_eq!([reason("a"), reason("b")], ["delayed", "key"]);
    assert_eq!(console.call("POST /api/jobs/start?path=/jobs", r#"["a"]"#).1["changed"], 1);
    wait_until("the delay has ended", || reason("a") == "no_master");
    zk.run(&["job", "cancel", "a"]);
    wait_until("the key is free", || reason("b") == "no_master");

    assert_eq!(console.status("POST /api/schedules/suspend?path=/jobs&name=s"), 200);
    let ids = console.call("POST /api/schedules/run?path=/jobs&name=s", "").1["ids"].clone();
    let schedule = &zk.json(&["job", "schedule", "list"])[0];
    assert_eq!([&schedule["suspended"], &schedule["last_job"]], [&json!(true), &ids[0]]);
    assert_eq!(console.status("POST /api/schedules/resume?path=/jobs&name=other"), 400);
}

#[test]
fn a_job_shows_its_timeline_and_log_and_can_be_sent_an_event() {
    let zk = Fixture::new();
    zk.run(&["job", "submit", "p", "--id", "a", "--tenant", "acme"]);
    let step = r#"{"steps":[{"name":"charge","result":"1","started_ms":5,"ended_ms":9}]}"#;
    zk.run(&["create", "/jobs/tasks/a/checkpoint", step]);
    zk.run(&["create", "/jobs/tasks/a/log", r#"{"lines":[{"number":0,"time_ms":7,"text":"charging"}]}"#]);
    let console = Console::start(&zk, &["ui", "--write"]);
    wait_until("the tenant matches", || console.get("jobs?path=/jobs&search=acme")["paging"]["total"] == 1);
    let job = console.get("job?path=/jobs&id=a");
    assert_eq!(
        job["timeline"],
        json!([{ "kind": "step", "name": "charge", "started_ms": 5, "ended_ms": 9 }])
    );
    assert_eq!(job["log"][0]["text"], "charging");
    let send = |value| console.call("POST /api/job/event?path=/jobs&id=a&name=paid", value).1["new"].clone();
    assert_eq!([send("1"), send("2")], [true, false]);
    assert_eq!(zk.run(&["get", "/jobs/tasks/a/event-paid"]), "1");
    zk.run(&["set", "/jobs/tasks/a", r#"{"format":8,"steps":2}"#]);
    let cancelled = console.call("POST /api/jobs/cancel?path=/jobs&state=pending", r#"["a"]"#).1;
    assert!(cancelled["errors"][0].as_str().unwrap().contains("under way"), "{cancelled}");
}

#[test]
fn jobs_can_be_read_retried_cancelled_and_paused() {
    let zk = Fixture::new();
    zk.create_jobs(3, |number| ["failed", "failed", "succeeded"][number]);
    zk.run(&[
        "set",
        "/jobs/tasks/job-0002",
        concat!(r#"{"format":8,"state":"succeeded","result_bytes":3}"#, "\ninout"),
    ]);
    zk.run(&["create", "/other"]);
    let console = Console::start(&zk, &["ui", "--write"]);
    wait_until("every job is read", || console.get("jobs?path=/jobs")["loading"].is_null());
    let job = console.get("job?path=/jobs&id=job-0002");
    assert_eq!([&job["job"]["state"], &job["payload"], &job["result"]], ["succeeded", "aW4=", "b3V0"]);
    assert_eq!(console.get("jobs/ids?path=/jobs&state=failed&search=0001"), json!(["job-0001"]));

    let (_, reply) =
        console.call("POST /api/jobs/retry?path=/jobs", r#"["job-0000", "job-0001", "job-0002", "a/b"]"#);
    assert_eq!((&reply["changed"], reply["errors"].as_array().unwrap().len()), (&json!(2), 2), "{reply}");
    assert_eq!(console.call("POST /api/jobs/cancel?path=/jobs", r#"["job-0001"]"#).1["changed"], 1);
    assert_eq!(console.status("POST /api/jobs/pause?path=/jobs"), 200);
    let stats = zk.json(&["job", "stats"]);
    assert_eq!([&stats["jobs"]["pending"], &stats["jobs"]["cancelled"]], [1, 1]);
    wait_until("the page shows the changes", || {
        let page = console.get("jobs?path=/jobs&state=cancelled");
        page["jobs"][0]["id"] == "job-0001" && page["queue"]["settings"]["paused"] == true
    });
    assert_eq!(console.status("POST /api/jobs/pause?path=/other"), 400);
    assert_eq!(zk.run(&["ls", "/other"]), "");
}

#[test]
fn acl_edits_check_the_version_and_for_a_lockout() {
    let zk = Fixture::new();
    zk.script("create /a x world:anyone:a");
    let console = Console::start(&zk, &["ui", "--write"]);
    let czxid = console.get("acl?path=/a")["czxid"].as_str().unwrap().to_owned();
    let put = |query: &str, acl| console.call(&format!("PUT /api/acl?path=/a&czxid={czxid}&{query}"), acl).0;
    for invalid in ["", "world:anyone", "world:anyone:r", "digest:ann:password:cdrwa"] {
        assert_eq!(put("version=0", invalid), 400, "{invalid}");
    }
    assert_eq!(put("version=0", "world:anyone:ra\r\n\nip:10.0.0.1:w"), 200);
    assert_eq!(console.get("node?path=/a")["acl"], json!(["world:anyone:ra", "ip:10.0.0.1:w"]));
    assert_eq!(put("version=0", "world:anyone:cdrwa"), 409);
    assert_eq!(put("version=1&force=true", "world:anyone:r"), 200);
}

#[test]
fn a_recursive_delete_removes_only_what_was_previewed() {
    let zk = Fixture::new();
    let children = (0..150).map(|n| format!("/a/b/{n}"));
    zk.create_all(["/a", "/a/b", "/ab"].map(String::from).into_iter().chain(children), |_| "x".into());
    let console = Console::start(&zk, &["ui", "--write"]);
    let delete = |preview: &Value| {
        console.status(&format!(
            "DELETE /api/subtree?path=/a&fingerprint={}",
            preview["fingerprint"].as_str().unwrap()
        ))
    };
    let outdated = console.get("subtree?path=/a");
    let mut owner = zk.start(&["shell"]);
    owner.send("create -e /a/z");
    owner.expect("Created /a/z");
    assert_eq!(delete(&outdated), 409);
    let preview = console.get("subtree?path=/a");
    assert_eq!([&preview["paging"]["total"], &preview["ephemeral"], &preview["bytes"]], [153, 1, 152]);
    assert_eq!(preview["rows"][0]["path"], "/a/z");
    assert_eq!(delete(&preview), 200);
    assert_eq!(zk.run(&["ls", "/"]), "ab\nzookeeper\n");
    for path in ["/", "/zookeeper"] {
        assert_eq!(console.status(&format!("GET /api/subtree?path={path}")), 400);
    }
}
