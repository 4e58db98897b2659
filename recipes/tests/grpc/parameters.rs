//! A parameter or an attachment has the effect that it has in Java, or is refused by name.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use zk_recipes::dubbo::{Registry, Url};
use zk_recipes::grpc::{
    Channel, JavaClient, JavaContext, JavaError, JavaException, JavaServer, JavaService, JavaValue,
    RunningJavaServer,
};
use zk_test_support::{eventually, soon};

use crate::harness::{self, Fixture, LONG};

const DECLARATIONS: &str = "
    interface com.shop.api.Desk { java.lang.Object run(java.lang.String) throws com.shop.api.errors.Closed; }
    class com.shop.api.errors.Closed extends com.shop.Base {}
    class com.shop.Base extends java.lang.RuntimeException {}
    class com.shop.api.errors.Broken extends java.lang.RuntimeException {}
    class com.other.Allowed extends java.lang.RuntimeException {}";

#[derive(Default)]
struct Desk {
    runs: AtomicUsize,
    next: Option<JavaClient>,
    gate: Mutex<Option<mpsc::Receiver<()>>>,
}

/// Returns the attachment with that name, throws the class with it, or passes the call on.
#[expect(
    clippy::redundant_allocation,
    reason = "the service shares its state, and the test keeps a handle to it"
)]
async fn run(desk: Arc<Arc<Desk>>, name: String) -> Result<JavaValue, JavaException> {
    desk.runs.fetch_add(1, SeqCst);
    let context = JavaContext::current().ok_or("no context")?;
    match desk.next.clone() {
        Some(next) if name == "late" => {
            let prepared = next.call("run", (name,));
            tokio::time::sleep_until(context.deadline().ok_or("no deadline")?).await;
            Ok(prepared.await?)
        }
        Some(next) => Ok(tokio::spawn(context.scope(async move { next.call("run", (name,)).await })).await??),
        None if name == "hang" => std::future::pending().await,
        None if name == "block" => {
            Ok(desk.gate.lock().take().map(|gate| gate.recv().is_err()).unwrap_or_default().into())
        }
        None if name == "millis" => {
            let left = context.deadline().map(|at| at - tokio::time::Instant::now());
            Ok(left.map(|left| (left.as_millis() as i64).into()).unwrap_or_default())
        }
        None if name.starts_with("com.") => Err(JavaException::new(&name, "no")),
        None => {
            context.attach("servedBy", "the last");
            Ok(context.attachment_value(&name).unwrap_or_default())
        }
    }
}

async fn serve(
    registry: &Registry,
    protocol: &str,
    query: &str,
    next: Option<JavaClient>,
) -> (Arc<Desk>, RunningJavaServer) {
    let desk = Arc::new(Desk { next, ..Desk::default() });
    let service = JavaService::new(&format!("com.shop.api.Desk?{query}"), DECLARATIONS, desk.clone());
    let server = JavaServer::new(registry, "shop").listen(&format!("{protocol}://127.0.0.1:0"));
    (desk, server.service(service.method("run", run).consumers_allow("com.other.")).start().await.unwrap())
}

async fn client(registry: &Registry, query: &str) -> JavaClient {
    let client = JavaClient::subscribe(registry, &format!("com.shop.api.Desk?{query}")).await;
    client.unwrap().declarations(DECLARATIONS).unwrap()
}

async fn call(client: &JavaClient, name: &str) -> Result<JavaValue, String> {
    client.call("run", (name,)).await.map_err(|error: JavaError| error.to_string())
}

#[tokio::test]
async fn attachments_cross_a_chain_of_three_services() {
    let object = JavaValue::Object { class: "a.Trace".into(), fields: vec![("id".into(), 7i64.into())] };
    let list = JavaValue::List { class: None, items: vec![JavaValue::BigDecimal("1.0".into()), object] };
    for protocol in ["dubbo", "tri"] {
        let Fixture { registry, .. } = &Fixture::new().await;
        let _last = serve(registry, protocol, "group=c", None).await;
        let _middle =
            serve(registry, protocol, "group=b", Some(client(registry, "group=c&application=b").await)).await;
        let first = client(registry, "group=b&application=a").await;
        let through = async |name: &str, value: JavaValue| {
            first.call::<JavaValue>("run", (name,)).attachment_value(name, value).reply().await
        };
        for value in ["12".into(), "José".into(), JavaValue::Bytes(vec![0, 255].into())] {
            let reply = through("tenantId", value.clone()).await.unwrap();
            assert_eq!((reply.value, &*reply.attachments["servedBy"]), (value, "the last"));
        }
        for name in ["authorization", "Authorization", "Cookie", "Token"] {
            assert_eq!(through(name, "secret".into()).await.unwrap().value, JavaValue::Null, "{name}");
        }
        assert_eq!(call(&first, "remote.application").await, Ok("b".into()));
        match through("path-ids", list.clone()).await {
            Ok(reply) => assert_eq!((protocol, &reply.value), ("dubbo", &list)),
            Err(error) => {
                assert!(protocol == "tri" && error.to_string().contains("\"path-ids\" must be"), "{error}")
            }
        }
    }
}

#[tokio::test]
async fn a_countdown_limits_the_whole_chain_unless_a_consumer_turns_it_off() {
    for protocol in ["dubbo", "tri"] {
        let Fixture { registry, .. } = &Fixture::new().await;
        let _last = serve(registry, protocol, "group=c", None).await;
        let (next, off) = (client(registry, "group=c").await, "group=c&enable-timeout-countdown=false");
        let _middle = serve(registry, protocol, "group=b", Some(next)).await;
        let _other = serve(registry, protocol, "group=off", Some(client(registry, off).await)).await;
        let first = client(registry, "group=b").await;
        let left = async |client: &JavaClient, countdown: &str| {
            let call = client.call::<Option<i64>>("run", ("millis",)).timeout(LONG);
            if countdown.is_empty() { call.await } else { call.attachment("_TO", countdown).await }
        };
        assert!(matches!(left(&first, "50000").await, Ok(Some(1..=50_000))), "{protocol}");
        assert_eq!(left(&first, "").await.unwrap(), None, "as in Java, a plain timeout is not passed on");
        assert_eq!(left(&client(registry, "group=off").await, "50000").await.unwrap(), None);
        assert!(left(&first, "0").await.unwrap_err().to_string().contains("countdown has ended"));
        let late = first.call::<JavaValue>("run", ("late",)).attachment("_TO", "100").await;
        assert!(
            late.unwrap_err().to_string().contains("countdown has ended"),
            "it runs while a call is not sent"
        );
    }
}

#[tokio::test]
async fn a_tonic_channel_passes_on_attachments_with_their_case() {
    let fixture = Fixture::new().await;
    let (provider, _registration) = fixture.provider("").await;
    let service = JavaService::new("com.shop.api.Desk", DECLARATIONS, fixture.channel().build());
    let service = service.method("run", async |channel: Arc<Channel>, _: String| {
        Ok(JavaValue::from(i64::from(harness::call(&channel).await?)))
    });
    let server = JavaServer::new(&fixture.registry, "shop").listen("dubbo://127.0.0.1:0");
    let _server = server.service(service).start().await.unwrap();
    let call = client(&fixture.registry, "").await.call::<JavaValue>("run", ("",));
    call.attachment("tenantId", "12").await.unwrap();
    let headers = &provider.requests()[0].headers;
    assert_eq!(headers["tenantid"], "12");
    assert_eq!(headers["tri-header-convert"], "%7B%22tenantid%22%3A%22tenantId%22%7D");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_method_that_blocks_its_thread_delays_no_other_call_of_its_connection() {
    for protocol in ["dubbo", "tri"] {
        let Fixture { registry, .. } = &Fixture::new().await;
        let ((desk, _server), client) =
            (serve(registry, protocol, "", None).await, client(registry, "").await);
        let (open, gate) = mpsc::channel();
        *desk.gate.lock() = Some(gate);
        let blocked = tokio::spawn(client.call::<bool>("run", ("block",)).into_future());
        eventually(async || desk.runs.load(SeqCst) == 1).await;
        assert_eq!(soon(call(&client, "x")).await, Ok(JavaValue::Null));
        drop(open);
        assert!(soon(blocked).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn an_exception_keeps_its_class_only_if_consumers_allow_that() {
    let Fixture { registry, .. } = &Fixture::new().await;
    let (_served, client) = (serve(registry, "dubbo", "", None).await, client(registry, "").await);
    for class in ["com.shop.api.errors.Closed", "com.shop.Base", "com.other.Allowed"] {
        assert_eq!(call(&client, class).await, Err(format!("{class}: no")));
    }
    let unmentioned = call(&client, "com.shop.api.errors.Broken").await;
    assert_eq!(unmentioned, Err("java.lang.RuntimeException: com.shop.api.errors.Broken: no".into()));
}

#[tokio::test]
async fn a_provider_obeys_its_overrides() {
    let Fixture { registry, .. } = &Fixture::new().await;
    let (_served, client) = (serve(registry, "dubbo", "token=old", None).await, client(registry, "").await);
    let directory =
        registry.subscribe(&"consumer://10.0.0.1/com.shop.api.Desk".parse().unwrap()).await.unwrap();
    let rule =
        |query| format!("override://0.0.0.0/com.shop.api.Desk?category=configurators&side=provider&{query}");
    let _token = registry.register(&rule("token=new").parse().unwrap()).await.unwrap();
    eventually(async || directory.providers().iter().all(|it| it.url().get("token") == Some("new"))).await;
    assert_eq!(call(&self::client(registry, "").await, "x").await, Ok(JavaValue::Null));
    let _validation = registry.register(&rule("validation=true").parse().unwrap()).await.unwrap();
    eventually(async || {
        call(&client, "x").await.is_err_and(|why| why.contains("validation is not supported"))
    })
    .await;
}

#[tokio::test]
async fn a_server_that_restarts_beside_another_export_obeys_its_overrides_too() {
    let Fixture { registry, .. } = &Fixture::new().await;
    let (_, first) = serve(registry, "dubbo", "", None).await;
    let address = format!("dubbo://{}", first.addresses()[0]);
    let _other =
        registry.export("shop", &[format!("{address}/com.shop.api.Other").parse().unwrap()]).await.unwrap();
    first.shutdown().await.unwrap();
    let service = JavaService::new("com.shop.api.Desk", DECLARATIONS, Arc::default()).method("run", run);
    let _second = JavaServer::new(registry, "shop").listen(&address).service(service).start().await.unwrap();
    let client = client(registry, "").await;
    let rule = "override://0.0.0.0/com.shop.api.Desk?category=configurators&side=provider&validation=true";
    let _rule = registry.register(&rule.parse().unwrap()).await.unwrap();
    eventually(async || {
        call(&client, "x").await.is_err_and(|why| why.contains("validation is not supported"))
    })
    .await;
}

#[tokio::test]
async fn a_provider_applies_its_limits_and_its_path() {
    for protocol in ["dubbo", "tri"] {
        let Fixture { registry, .. } = &Fixture::new().await;
        let (desk, _server) =
            serve(registry, protocol, "run.executes=1&tps=3&contextpath=/api&path=desk", None).await;
        let client = client(registry, "").await;
        let providers = registry.look_up(&Url::new("consumer", "h").with_path("com.shop.api.Desk")).await;
        assert_eq!(providers.unwrap()[0].path(), "api/desk");
        assert_eq!(
            [call(&client, "x").await, call(&client, "x").await],
            [Ok(JavaValue::Null), Ok(JavaValue::Null)]
        );
        tokio::spawn(client.call::<JavaValue>("run", ("hang",)).into_future());
        eventually(async || desk.runs.load(SeqCst) == 3).await;
        assert!(call(&client, "x").await.unwrap_err().contains("executes=1"));

        let _other = serve(registry, protocol, "group=rate&tps=1", None).await;
        let client = self::client(registry, "group=rate").await;
        assert!(call(&client, "x").await.is_ok() && call(&client, "x").await.unwrap_err().contains("tps=1"));
    }
}

#[tokio::test]
async fn a_broadcast_reaches_each_provider_once_and_reports_a_failure() {
    let Fixture { registry, .. } = &Fixture::new().await;
    let served = [
        serve(registry, "dubbo", "cluster=broadcast", None).await,
        serve(registry, "tri", "cluster=failsafe&mock=true", None).await,
    ];
    let runs = || served.each_ref().map(|(desk, _)| desk.runs.swap(0, SeqCst));
    call(&client(registry, "").await, "x").await.unwrap();
    assert_eq!(runs().iter().sum::<usize>(), 1, "as in Java, only the consumer's cluster counts");
    let all = client(registry, "cluster=broadcast").await;
    assert_eq!((soon(call(&all, "x")).await, runs()), (Ok(JavaValue::Null), [1, 1]));
    assert_eq!((call(&all, "com.other.Allowed").await.is_err(), runs()), (true, [1, 1]));
    call(&client(registry, "cluster=broadcast&broadcast.fail.percent=0").await, "com.other.Allowed")
        .await
        .unwrap_err();
    assert_eq!(runs().iter().sum::<usize>(), 1);
}

#[tokio::test]
async fn a_call_goes_to_the_providers_that_list_its_tag_first() {
    let Fixture { registry, .. } = &Fixture::new().await;
    let mut served = Vec::new();
    for tags in ["", "gray,blue", "blue"] {
        served.push(serve(registry, "dubbo", &format!("dubbo.tag={tags}"), None).await);
    }
    for (tag, expected) in [("gray", [0, 1, 0]), ("blue", [0, 0, 1]), ("red", [1, 0, 0]), ("*", [1, 1, 1])] {
        call(&client(registry, &format!("cluster=broadcast&dubbo.tag={tag}")).await, "x").await.unwrap();
        assert_eq!(
            Vec::from_iter(served.iter().map(|(desk, _)| desk.runs.swap(0, SeqCst))),
            expected,
            "{tag}"
        );
    }
}

#[tokio::test]
async fn a_parameter_that_is_not_honoured_is_refused_by_name() {
    let Fixture { registry, .. } = &Fixture::new().await;
    let (desk, _server) = serve(registry, "dubbo", "sticky=true&generic=false", None).await;
    for query in [
        "",
        "cluster=failsafe",
        "run.mock=force:return",
        "loadbalance=adaptive",
        "actives=5",
        "stub=a.Stub",
        "ssl-enabled=true",
    ] {
        let (expected, off) = if query.is_empty() { ("sticky=true", "") } else { (query, "sticky=false") };
        let error = call(&client(registry, &format!("{off}&{query}")).await, "x").await.unwrap_err();
        assert!(
            error.contains(&format!("{} is not supported", expected.trim_start_matches("run."))),
            "{error}"
        );
    }
    assert_eq!(desk.runs.load(SeqCst), 0);
    assert_eq!(call(&client(registry, "sticky=false").await, "x").await, Ok(JavaValue::Null));
    for query in ["run.cache=lru", "register=false", "serialization=kryo", "scope=local", "payload=16777216"]
    {
        let key = query.trim_start_matches("run.").split('=').next().unwrap();
        let service = JavaService::new(&format!("com.shop.api.Desk?{query}"), DECLARATIONS, Arc::default())
            .method("run", run);
        let error = JavaServer::new(registry, "shop")
            .listen("dubbo://127.0.0.1:0")
            .service(service)
            .start()
            .await
            .unwrap_err();
        assert!(error.to_string().contains(&format!("the parameter {key} ")), "{error}");
    }
}

#[tokio::test]
async fn a_script_rule_is_refused_unless_the_consumer_turns_it_off() {
    let Fixture { registry, zk, .. } = &Fixture::new().await;
    let _served = serve(registry, "dubbo", "", None).await;
    let rule = zk.create("/dubbo/config/dubbo/shop.script-router", "script: 'invokers'");
    rule.parents(zk_client::Parents::Persistent).await.unwrap();
    let error = call(&client(registry, "").await, "x").await.unwrap_err();
    assert!(error.contains("shop.script-router is not supported"), "{error}");
    assert_eq!(call(&client(registry, "router=-script-app").await, "x").await, Ok(JavaValue::Null));
}
