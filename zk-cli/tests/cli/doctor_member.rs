//! `zk doctor --config`: one member's configuration, process and files.
#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use zk_proto::{Acl, Perms};
use zk_server::config::{Overrides, ServerConfig};
use zk_server::internals::tree::Tree;
use zk_server::internals::txn::NodeKind;
use zk_server::{ReservedPort, Server};

use crate::doctor::Diagnosis;
use crate::support::{Started, create_in_tree};

const EXPLICIT_SETTINGS: &str =
    "4lw.commands.whitelist=*\nautopurge.purgeInterval=0\nadmin.enableServer=false\n";

/// A standalone server in this process, with its `zoo.cfg`.
struct Member {
    server: Server,
    file: String,
    text: String,
    dir: TempDir,
    _port: ReservedPort,
}

impl Member {
    fn start(tree: Tree) -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new().unwrap());
        let (data, file) = (dir.path().join("data"), dir.path().join("zoo.cfg"));
        fs::create_dir_all(data.join("version-2")).unwrap();
        zk_server::internals::backup::save(tree, &data.join("version-2")).unwrap();
        let (path, number) = (data.display(), port.number());
        let text =
            format!("dataDir={path}\nclientPort={number}\nclientPortAddress=127.0.0.1\n{EXPLICIT_SETTINGS}");
        fs::write(&file, &text).unwrap();
        let (config, _) = ServerConfig::load(&file, &Overrides::default(), false).unwrap();
        let server = Server::builder().server_config(config).start().unwrap();
        Member { server, file: file.to_str().unwrap().into(), text, dir, _port: port }
    }

    /// Starts an idle process that has the command line of `program` with this member's file.
    fn process(&self, program: &str, options: &[&str], environment: &[(&str, &str)]) -> Started {
        let mut command = Command::new("/bin/sh");
        command.arg0(program).args(["-c", "read line"]).args(options).envs(environment.iter().copied());
        command.args(["org.apache.zookeeper.server.quorum.QuorumPeerMain", "zoo.cfg"]);
        Started(command.current_dir(self.dir.path()).stdin(Stdio::piped()).spawn().unwrap())
    }

    fn jvm(&self, options: &[&str]) -> Started {
        self.process("/usr/bin/java", options, &[])
    }

    fn add_lines(&self, lines: &str) {
        fs::write(&self.file, format!("{}{lines}\n", self.text)).unwrap();
    }

    fn doctor(&self, args: &[&str]) -> Diagnosis {
        Diagnosis::run(&[&["--config", &self.file], args].concat())
    }
}

#[test]
fn a_job_queue_in_the_files_is_not_checked_without_a_session() {
    let mut tree = Tree::new(0);
    for (path, cversion) in [("/jobs", 1), ("/jobs/tasks", 1), ("/jobs/changes", 2)] {
        create_in_tree(&mut tree, path, b"", NodeKind::Persistent, Acl::open(), cversion);
    }
    let diagnosis = Member::start(tree).doctor(&["--auth=sasl:bob:wrong", "--connect-timeout", "1s"]);
    diagnosis.expect("capacity", "not_checked", "cannot read the job queue /jobs");
}

#[test]
fn settings_that_zk_server_would_not_get_are_errors() {
    let member = Member::start(Tree::new(0));
    member.doctor(&[]).exits(4).expect("flags", "not_checked", "--pid");
    let irrelevant = [
        "-Xmx1g",
        "-Dzookeeper.log.dir=/x",
        "-Dapp=1",
        "-Dzookeeper.tickTime=1",
        "-Dzookeeper.forceSync=yes",
    ];
    let jvm = member.jvm(&[&irrelevant[..], &["-Djute.maxbuffer=4194304"]].concat());
    let _wrapper = member.process("sudo", &["java", "-Dzookeeper.snapCount=5"], &[]);
    member.doctor(&[]).exits(3).expect(
        "flags",
        "error",
        "jute.maxbuffer=4194304, but zk-server would not get it",
    );
    member.doctor(&["-Djute.maxbuffer=2097152"]).expect("flags", "error", "would get 2097152");
    member.doctor(&["-Djute.maxbuffer=0x400000"]).exits(0);
    let mut with_variable = Diagnosis::command(&["--config", &member.file]);
    with_variable.env("SERVER_JVMFLAGS", "-Xmx1g -Dzookeeper.log.dir=/x -Dapp=1 -Djute.maxbuffer=4194304");
    Diagnosis::of(&mut with_variable).exits(0);

    let copy = member.dir.path().join("copy.cfg");
    fs::write(&copy, format!("{}jute.maxbuffer=4194304\n", member.text)).unwrap();
    Diagnosis::run(&["--config", copy.to_str().unwrap(), "--pid", &jvm.0.id().to_string()]).exits(0);

    let second = member.jvm(&[]);
    member.doctor(&[]).expect("flags", "error", "never share a data directory");
    drop(jvm);
    // Apache ignores this line, so zk-server alone would accept the larger writes.
    member.add_lines("jute.maxbuffer=4194304");
    member.doctor(&[]).expect("flags", "error", &format!("process {} runs without it", second.0.id()));
}

#[test]
fn a_running_zk_server_must_have_the_intended_options_and_pass_them_on_in_a_rollback() {
    let member = Member::start(Tree::new(0));
    // The shell runs this file as a script, and waits in its first line.
    fs::write(member.dir.path().join("idle.cfg"), format!("read line\n{}", member.text)).unwrap();
    let mut command = Command::new("/bin/sh");
    command.arg0("zk-server").arg("idle.cfg").env("JVMFLAGS", "-Dzookeeper.snapCount=5000");
    let process = Started(command.current_dir(member.dir.path()).stdin(Stdio::piped()).spawn().unwrap());
    let doctor = |args: &[&str]| member.doctor(&[&["--pid", &process.0.id().to_string()], args].concat());
    doctor(&[]).exits(0);
    doctor(&["-Djute.maxbuffer=4194304"]).expect("flags", "error", "restart zk-server with -Djute.maxbuffer");
    doctor(&["--rollback"]).expect("flags", "error", "snapCount=5000, but Apache would not get it");
    let rollback = doctor(&["--rollback", "-Dzookeeper.snapCount=5000"]);
    assert_eq!(
        rollback.expect("settings", "error", "apacheSessionPasswords=true").text("flags", "error"),
        ""
    );

    let other = crate::support::Fixture::new();
    let elsewhere = doctor(&["--connect", &other.server.connect_string()]);
    assert_eq!(elsewhere.report["members"][0]["address"], other.server.connect_string());
}

#[test]
fn every_source_of_jvm_options_is_read_and_no_secret_is_printed() {
    let member = Member::start(Tree::new(0));
    let options = "# -Dzookeeper.maxCnxns=1\n-Dzookeeper.ssl.keyStore.password=\"hunter2 \\\n  hunter2\"\n";
    fs::write(member.dir.path().join("options"), options).unwrap();
    let flags = [
        "@options",
        "@missing",
        "-Dzookeeper.snapCount=2000",
        "-Dzookeeper.DigestAuthenticationProvider.superDigest=super:hunter2",
        "-Dzookeeper.ssl.trustStore.password:hunter2",
        "-Dzookeeper.plugin.token=hunter2",
        "-Dzookeeper.metricsProvider.ssl.keyStore.password=hunter2",
    ];
    let environment = [
        ("JAVA_TOOL_OPTIONS", "-Dzookeeper.snapCount=1000 '-Dzookeeper.superUser=a b'"),
        ("JDK_JAVA_OPTIONS", "-Dzookeeper.extendedTypesEnabled=true"),
        ("_JAVA_OPTIONS", "-Dzookeeper.snapCount=3000"),
    ];
    let _jvm = member.process("java", &flags, &environment);
    let diagnosis = member.doctor(&[]);
    for setting in
        ["snapCount=3000", "superUser=a b", "extendedTypesEnabled=true", "keyStore.password", "superDigest"]
    {
        diagnosis.expect("flags", "error", setting);
    }
    diagnosis.expect("flags", "warning", "zookeeper.plugin.token").expect(
        "flags",
        "not_checked",
        "file missing",
    );
    assert!(!diagnosis.text("flags", "error").contains("maxCnxns"));
    let text =
        Diagnosis::command(&["--config", &member.file, "-Dssl.keyStore.password=hunter2"]).output().unwrap();
    let all =
        format!("{}{}", diagnosis.report, String::from_utf8([text.stdout, text.stderr].concat()).unwrap());
    assert!(all.contains("ERROR        flags") && !all.contains("hunter2"), "{all}");
}

#[test]
fn the_file_is_checked_as_at_startup_and_against_the_running_server() {
    let member = Member::start(Tree::new(0));
    let _jvm = member.jvm(&[]);
    member.add_lines("serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory");
    member.doctor(&[]).exits(0);
    let tls = "client.portUnification=true\nssl.clientAuth=none\nssl.keyStore.location=./missing.pem";
    for (lines, check, status, text) in [
        ("snapCount=many", "config", "error", "would not start"),
        ("snapcount=5", "config", "warning", "did you mean `snapCount`"),
        ("tickTime=1234", "config", "warning", "would change tickTime from 3000 to 1234"),
        ("dataLogDir=./elsewhere", "config", "error", "but the running server uses"),
        (tls, "certificates", "error", "missing.pem"),
    ] {
        member.add_lines(lines);
        member.doctor(&[]).exits(3).expect(check, status, text);
    }
    assert!(!member.dir.path().join("elsewhere").exists());

    fs::write(&member.file, member.text.replace(EXPLICIT_SETTINGS, "")).unwrap();
    let defaults = member.doctor(&["--min-free", "100"]);
    defaults
        .expect("config", "warning", "autopurge.purgeInterval is not set")
        .expect("disk", "warning", "free");
    defaults.expect("config", "warning", "admin.enableServer is not set");
}

#[test]
fn nodes_near_a_limit_are_found_in_files_and_through_a_session() {
    let mut tree = Tree::new(0);
    let mut add =
        |path: &str, acl, cversion| create_in_tree(&mut tree, path, b"", NodeKind::Persistent, acl, cversion);
    add("/queue", Acl::open(), 1);
    add("/queue/item", Acl::open(), 2_000_000_000);
    add("/wide", Acl::open(), 2);
    (1..=90).for_each(|n| add(&format!("/wide/{n:09996}"), Acl::open(), n));
    add("/private", Acl::new(Perms::ALL, "digest", "ann:hash"), 3);
    add("/private/item", Acl::open(), i32::MAX);
    let member = Member::start(tree);
    let connect = member.server.connect_string();

    let (files, session) = (member.doctor(&[]), Diagnosis::run(&["--connect", &connect]));
    for diagnosis in [&files, &session] {
        diagnosis.exits(3).expect("sequences", "warning", "/queue: the sequence counter is at 2000000000");
        diagnosis.expect("listings", "warning", "/wide: listing the children takes 900088 bytes, 85%");
    }
    files.expect("sequences", "warning", "/private: the sequence counter is at 2147483647");
    session.expect("sequences", "not_checked", "such as /private");
    Diagnosis::run(&["--connect", &connect, "--max-nodes", "2"]).expect(
        "listings",
        "not_checked",
        "--max-nodes",
    );
}

#[test]
fn data_that_the_configuration_does_not_allow_or_that_is_corrupt_is_an_error() {
    let mut tree = Tree::new(0);
    create_in_tree(&mut tree, "/large", &[0; 1_500_000], NodeKind::Persistent, Acl::open(), 1);
    create_in_tree(&mut tree, "/ttl", b"", NodeKind::Ttl(1 << 39), Acl::open(), 2);
    let member = Member::start(tree);
    let diagnosis = member.doctor(&[]);
    diagnosis.expect("data", "error", "/large holds 1500000 bytes").expect(
        "data",
        "error",
        "extendedTypesEnabled",
    );
    member.doctor(&["-Djute.maxbuffer=2000000", "-DextendedTypesEnabled=true"]).expect(
        "data",
        "ok",
        "nodes load",
    );

    let Member { server, file, dir, .. } = member;
    drop(server);
    truncate_snapshots(&dir.path().join("data/version-2"));
    Diagnosis::run(&["--config", &file]).exits(69).expect("data", "error", "do not load");
}

fn truncate_snapshots(dir: &Path) {
    for file in fs::read_dir(dir).unwrap().flatten() {
        if file.file_name().to_string_lossy().starts_with("snapshot.") {
            fs::File::options().write(true).open(file.path()).unwrap().set_len(100).unwrap();
        }
    }
}

#[test]
fn an_unparsable_file_is_reported_with_its_parse_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("zoo.cfg");
    fs::write(&file, "dataDir=./data\nclientPort=many\n").unwrap();
    let output = Diagnosis::command(&["--config", file.to_str().unwrap()]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("zoo.cfg:2"), "{error}");
}

#[test]
fn a_rollback_needs_a_trust_store_that_java_can_read() {
    let member = Member::start(Tree::new(0));
    let vectors = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/tls");
    for (store, args, is_reported) in [
        ("openssl-trusted.p12", &["--rollback"][..], true),
        ("openssl-trusted.p12", &[], false),
        ("truststore.jks", &["--rollback"], false),
    ] {
        member.add_lines(&format!(
            "client.portUnification=true\nssl.keyStore.location={vectors}/zk1.p12\nssl.keyStore.password=password\n\
             ssl.trustStore.location={vectors}/{store}\nssl.trustStore.password=password"
        ));
        let errors = member.doctor(args).text("certificates", "error");
        assert_eq!(
            errors.contains("Java reads this PKCS#12 file as empty"),
            is_reported,
            "{store}: {errors}"
        );
    }
}

#[test]
fn a_ttl_node_of_apache_3_5_3_is_reported() {
    use zk_server::internals::storage::{NodeStat, SnapshotSink};
    let mut loader = zk_server::internals::tree::TreeLoader::new(0);
    for (path, ephemeral_owner) in [("", 0), ("/zookeeper", 0), ("/ttl", i64::MIN | 1 << 42)] {
        loader.node(path, None, -1, &NodeStat { ephemeral_owner, ..NodeStat::default() }).unwrap();
    }
    Member::start(loader.finish()).doctor(&[]).expect("data", "error", "/ttl will never expire");
}

#[test]
fn a_history_that_was_set_aside_is_reported_until_it_is_deleted() {
    let member = Member::start(Tree::new(0));
    let copy = member.dir.path().join("data/set-aside-100000005-1");
    fs::create_dir(&copy).unwrap();
    member.doctor(&[]).expect("data", "ok", "nodes load");
    fs::write(copy.join("README"), "").unwrap();
    let step = format!(
        "--offline --data-dir {}` and restore that file, which discards all later writes; first see docs/operating/recovery.md#possible-data-loss",
        copy.display()
    );
    member
        .doctor(&[])
        .exits(3)
        .expect("data", "warning", "possible data loss")
        .expect("data", "warning", &step);
    fs::remove_dir_all(copy).unwrap();
    member.doctor(&[]).expect("data", "ok", "nodes load");
}

#[test]
fn only_apache_needs_space_to_preallocate_its_log() {
    let member = Member::start(Tree::new(0));
    // A sparse file that no volume has room to copy twice.
    let snapshot = fs::File::create(member.dir.path().join("data/version-2/snapshot.ffff")).unwrap();
    snapshot.set_len(15 << 40).unwrap();
    member.doctor(&["--skip", "data"]).expect("disk", "error", "including 1.00 MiB for the log");
    member.doctor(&["--skip", "data", "--rollback"]).expect("disk", "error", "including 64.00 MiB");
    let _jvm = member.jvm(&[]);
    member.doctor(&["--skip", "data"]).expect("disk", "error", "including 64.00 MiB");
}

#[test]
fn an_empty_member_that_does_not_vote_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let ports: [_; 6] = std::array::from_fn(|_| ReservedPort::new().unwrap());
    let [a, b, c, d, e, f] = ports.each_ref().map(ReservedPort::number);
    let (data, file) = (dir.path().display(), dir.path().join("zoo.cfg"));
    let text = format!(
        "dataDir={data}\ninitLimit=10\nsyncLimit=5\n{EXPLICIT_SETTINGS}\
         server.1=127.0.0.1:{a}:{b};127.0.0.1:{c}\nserver.2=127.0.0.1:{d}:{e};127.0.0.1:{f}\n"
    );
    fs::write(dir.path().join("myid"), "1").unwrap();
    let doctor = || Diagnosis::run(&["--config", file.to_str().unwrap()]);
    fs::write(&file, &text).unwrap();
    doctor().expect("data", "warning", "does not vote");

    let (config, _) = ServerConfig::load(&file, &Overrides::default(), false).unwrap();
    let _server = Server::builder().server_config(config).start().unwrap();
    let waiting = doctor();
    waiting.exits(69).expect("data", "warning", "does not vote").expect("data", "warning", "A lost volume");
    waiting.expect("capacity", "not_checked", "not serving");
}

#[test]
fn the_membership_of_one_server_does_not_hide_a_second_leader() {
    let start = || {
        let (dir, ports) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| ReservedPort::new().unwrap()));
        let [quorum, election, client] = ports.each_ref().map(ReservedPort::number);
        let (data, file) = (dir.path().display(), dir.path().join("zoo.cfg"));
        let text = format!(
            "dataDir={data}\ninitLimit=100\nsyncLimit=100\nstandaloneEnabled=false\n{EXPLICIT_SETTINGS}\
             server.1=127.0.0.1:{quorum}:{election};127.0.0.1:{client}\n"
        );
        fs::write(&file, text).unwrap();
        fs::write(dir.path().join("myid"), "1").unwrap();
        let (config, _) = ServerConfig::load(&file, &Overrides::default(), false).unwrap();
        let leader =
            crate::support::Fixture { server: Server::builder().server_config(config).start().unwrap() };
        leader.run(&["ls", "/"]);
        (leader, dir, ports)
    };
    let leaders = [start(), start()];
    let connect = leaders.each_ref().map(|(leader, ..)| leader.server.connect_string()).join(",");
    let args = ["status", "--connect", &connect, "--connect-timeout", "60s", "--probe-timeout", "60s"];
    let (code, stdout, _) = crate::support::outcome(crate::support::zk_command().args(args));
    assert_eq!((code, stdout.matches(" leader ").count()), (3, 2), "{stdout}");
    Diagnosis::run(&["--connect", &connect]).exits(3).expect(
        "members",
        "error",
        "more than one server is leader",
    );
}
