//! Unreachable providers, retries and deadlines.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Server;
use tonic::{Code, Request, Status};
use zk_recipes::discovery::balance::RoundRobin;
use zk_recipes::grpc::ChannelBuilder;
use zk_test_support::{eventually, soon};

use crate::harness::*;

#[tokio::test]
async fn a_dead_provider_with_nearly_all_the_weight_fails_no_call_and_is_used_again_when_it_returns() {
    let fixture = Fixture::new().await;
    let (socket, port) = closed_port();
    let _dead = fixture.register(port, "weight=100").await;
    let (replacement, _registration) = fixture.provider("weight=1").await;
    let channel = fixture.channel().build();
    for _ in 0..100 {
        assert_eq!(call(&channel).await.unwrap(), replacement.port);
    }
    let _revived = Provider::start_on(socket.listen(16).unwrap().into_std().unwrap(), Server::builder());
    eventually(async || call(&channel).await.unwrap() == port).await;
}

#[tokio::test]
async fn a_frozen_provider_that_accepts_connections_gets_no_call() {
    let fixture = Fixture::new().await;
    let (frozen, _first) = fixture.provider("weight=100").await;
    let (healthy, _second) = fixture.provider("weight=1").await;
    let thaw = frozen.freeze();
    // Calls must not wait for the connect timeout.
    let channel = fixture.channel().endpoint(|endpoint| endpoint.connect_timeout(10 * LONG)).build();
    for _ in 0..20 {
        assert_eq!(call(&channel).await.unwrap(), healthy.port);
    }
    drop(thaw);
    eventually(async || call(&channel).await.unwrap() == frozen.port).await;
}

#[tokio::test]
async fn pings_detect_a_connection_that_has_gone_silent() {
    let fixture = Fixture::new().await;
    let (frozen, _first) = fixture.provider("weight=100").await;
    let channel = fixture
        .channel()
        .endpoint(|endpoint| endpoint.http2_keep_alive_interval(SHORT).keep_alive_timeout(SHORT));
    let channel = channel.build();
    // On a busy machine, a ping can time out by itself.
    eventually(async || call(&channel).await.is_ok()).await;
    frozen.hold_calls();
    let calls = frozen.calls();
    let held = spawn_call(&channel, "Put", "hello".into());
    eventually(async || frozen.calls() > calls || held.is_finished()).await;
    let _thaw = frozen.freeze();
    assert_fails(held.await.unwrap(), Code::Unavailable, "keep-alive timed out");
    let (healthy, _second) = fixture.provider("weight=1").await;
    eventually(async || call(&channel).await.ok() == Some(healthy.port)).await;
}

#[tokio::test]
async fn a_call_waits_for_the_first_provider() {
    let fixture = Fixture::new().await;
    let channel = fixture.channel().build();
    let mut waiting = Box::pin(call(&channel));
    assert!(tokio::time::timeout(SHORT, &mut waiting).await.is_err());
    let (provider, _registration) = fixture.provider("").await;
    assert_eq!(waiting.await.unwrap(), provider.port);
}

#[tokio::test]
async fn the_error_says_why_there_is_no_provider() {
    let fixture = Fixture::new().await;
    let channel = fixture.channel().wait_for_provider(Duration::ZERO).build();
    assert_fails(call(&channel).await, Code::Unavailable, "no enabled provider of test.Echo is registered");
    let waiting = fixture.channel().timeout(SHORT).build();
    assert_fails(call(&waiting).await, Code::DeadlineExceeded, "no enabled provider");

    let (_socket, port) = closed_port();
    let _tagged = fixture.register(port, "dubbo.tag=gray").await;
    assert_fails(call(&channel).await, Code::Unavailable, "tags or routing rules exclude");
    let _other_protocol = fixture.register_url(&format!("dubbo://127.0.0.1:{port}/test.Echo")).await;
    assert_fails(call(&channel).await, Code::Unavailable, "has the protocol tri or grpc");
    let _dead = fixture.register(port, "").await;
    assert_fails(call(&channel).await, Code::Unavailable, &format!("cannot connect to 127.0.0.1:{port}"));
}

#[tokio::test]
async fn a_port_that_another_kind_of_server_has_taken_counts_as_unreachable() {
    let fixture = Fixture::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _registration = fixture.register(listener.local_addr().unwrap().port(), "").await;
    let channel =
        fixture.channel().wait_for_provider(Duration::ZERO).endpoint(|e| e.connect_timeout(LONG)).build();
    let call = spawn_call(&channel, "Put", "hello".into());
    let (mut stream, _) = soon(listener.accept()).await.unwrap();
    stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
    assert_fails(call.await.unwrap(), Code::Unavailable, "does not speak HTTP/2");
}

/// Lets one provider receive a call, starts a second, and then applies `fault` to the first. Returns the call's
/// result and how many calls the second received.
async fn after_fault(
    options: impl FnOnce(ChannelBuilder) -> ChannelBuilder,
    (method, bytes): (&'static str, usize),
    fault: impl FnOnce(&mut Provider),
) -> (Result<u16, Status>, usize) {
    let fixture = Fixture::new().await;
    let (mut first, _first) = fixture.provider("weight=10000").await;
    first.hold_calls();
    let channel = options(fixture.channel().idempotent(|method| method == "Get")).build();
    let call = spawn_call(&channel, method, "0123456789".repeat(bytes / 10));
    eventually(async || first.calls() == 1).await;
    let (second, _second) = fixture.provider("weight=1").await;
    fault(&mut first);
    (call.await.unwrap(), second.calls())
}

#[tokio::test]
async fn a_call_that_may_have_run_is_retried_only_if_it_is_idempotent() {
    for fault in [Provider::kill, |provider: &mut Provider| provider.reply(Code::Unavailable)] {
        let (result, repeated) = after_fault(|channel| channel, ("Put", 10), fault).await;
        assert_eq!((result.unwrap_err().code(), repeated), (Code::Unavailable, 0));
        let (result, repeated) = after_fault(|channel| channel.retries(0), ("Get", 10), fault).await;
        assert_eq!((result.unwrap_err().code(), repeated), (Code::Unavailable, 0));
    }
    let (result, repeated) = after_fault(|channel| channel, ("Get", 10), Provider::kill).await;
    assert_eq!((result.is_ok(), repeated), (true, 1));
}

#[tokio::test]
async fn an_idempotent_call_leaves_a_java_provider_that_has_removed_the_service() {
    for (message, method, is_retried) in [
        ("Invoker for gRPC not found", "Get", true),
        ("Service not found:test.Echo", "Get", true),
        // A method that has run may pass on this status from a call of its own.
        ("Invoker for gRPC not found", "Put", false),
        ("not supported yet", "Get", false),
    ] {
        let fault = |first: &mut Provider| first.fail(Code::Unimplemented, message);
        let (result, repeated) = after_fault(|channel| channel, (method, 10), fault).await;
        assert_eq!((result.is_ok(), repeated), (is_retried, is_retried.into()), "{message}: {result:?}");
    }
}

#[tokio::test]
async fn a_service_that_no_provider_has_fails_with_their_status_after_the_retries() {
    let fixture = Fixture::new().await;
    let (provider, _registration) = fixture.provider("").await;
    provider.fail(Code::Unimplemented, "Invoker for gRPC not found");
    assert_fails(call(&fixture.channel().idempotent(|_| true).build()).await, Code::Unimplemented, "Invoker");
    assert_eq!(provider.calls(), 3);
}

#[tokio::test]
async fn a_retry_from_a_provider_that_lacks_the_service_needs_no_budget() {
    let fixture = Fixture::new().await;
    let (stopping, _stopping) = fixture.provider("weight=10000").await;
    let (busy, _busy) = fixture.provider("weight=1").await;
    stopping.fail(Code::Unimplemented, "Invoker for gRPC not found");
    busy.reply(Code::Unavailable);
    let channel = fixture.channel().idempotent(|_| true).retries(1).build();
    eventually(async || call(&channel).await.is_err() && busy.calls() > 0 && stopping.calls() > 0).await;
    let before = busy.calls();
    for _ in 0..30 {
        call(&channel).await.unwrap_err();
    }
    assert_eq!(busy.calls() - before, 30);
}

#[tokio::test]
async fn an_application_error_is_never_retried() {
    let (result, repeated) =
        after_fault(|channel| channel, ("Get", 10), |first| first.reply(Code::Internal)).await;
    assert_fails(result, Code::Internal, "from the provider");
    assert_eq!(repeated, 0);
}

#[tokio::test]
async fn a_large_request_is_retried_only_within_the_replay_limit() {
    let request = ("Get", 3 << 20);
    let (result, repeated) = after_fault(|channel| channel, request, Provider::kill).await;
    assert_eq!((result.is_ok(), repeated), (true, 1));
    let (result, repeated) = after_fault(|channel| channel.replay_limit(1000), request, Provider::kill).await;
    assert_fails(result, Code::Unavailable, "a request above 1000 bytes is not retried");
    assert_eq!(repeated, 0);
}

#[tokio::test]
async fn retries_go_to_untried_providers_and_are_limited() {
    let fixture = Fixture::new().await;
    let mut providers = Vec::new();
    for _ in 0..4 {
        providers.push(fixture.provider("").await);
    }
    let channel = fixture.channel().idempotent(|_| true).build();
    eventually(async || call(&channel).await.is_ok() && providers.iter().all(|(p, _)| p.calls() > 0)).await;
    for _ in 0..20 {
        // These calls pay for the retries.
        providers.iter().for_each(|(provider, _)| provider.reply(Code::Ok));
        for _ in 0..20 {
            call(&channel).await.unwrap();
        }
        providers.iter().for_each(|(provider, _)| provider.reply(Code::Unavailable));
        let before: Vec<_> = providers.iter().map(|(provider, _)| provider.calls()).collect();
        assert_fails(call(&channel).await, Code::Unavailable, "from the provider");
        let mut attempts: Vec<_> =
            providers.iter().zip(before).map(|((p, _), before)| p.calls() - before).collect();
        attempts.sort_unstable();
        assert_eq!(attempts, [0, 1, 1, 1]);
    }
}

#[tokio::test]
async fn the_endpoint_timeout_limits_each_attempt() {
    let fixture = Fixture::new().await;
    let (provider, _registration) = fixture.provider("").await;
    provider.hold_calls();
    let channel = fixture.channel().idempotent(|_| true).retries(1).endpoint(|e| e.timeout(SHORT)).build();
    assert_fails(call(&channel).await, Code::DeadlineExceeded, "Timeout expired");

    let channel = fixture.channel().idempotent(|_| true).retries(1000).endpoint(|e| e.timeout(SHORT)).build();
    let call = spawn_call(&channel, "Get", "hello".into());
    eventually(async || provider.calls() >= 4).await;
    provider.reply(Code::Ok);
    call.await.unwrap().unwrap();
}

fn frame(kind: u8, stream: u32, payload: &[u32]) -> Vec<u8> {
    let mut frame = vec![0, 0, 4 * payload.len() as u8, kind, 0];
    frame.extend([stream].iter().chain(payload).flat_map(|word| word.to_be_bytes()));
    frame
}

/// Accepts an HTTP/2 connection, and reads until the message of the first call has arrived.
async fn receive_call(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(&frame(4, 0, &[])).await.unwrap();
    let mut received = Vec::new();
    while !received.windows(5).any(|bytes| bytes == b"hello") {
        assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
    }
    stream
}

#[tokio::test]
async fn any_call_is_retried_if_the_provider_declares_it_unprocessed() {
    let (reset, go_away) =
        (|code| frame(3, 1, &[code]), |last_stream, code| frame(7, 0, &[last_stream, code]));
    for (case, reply, is_retried) in [
        ("REFUSED_STREAM", reset(7), true),
        ("GOAWAY before the stream", go_away(0, 0), true),
        ("GOAWAY with an error before the stream", go_away(0, 11), true),
        ("INTERNAL_ERROR", reset(2), false),
        ("a reset without an error", reset(0), false),
        ("GOAWAY after the stream", go_away(1, 0), false),
        ("GOAWAY with an error after the stream", go_away(1, 2), false),
    ] {
        let fixture = Fixture::new().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _first = fixture.register(listener.local_addr().unwrap().port(), "weight=10000").await;
        let call = spawn_call(&fixture.channel().build(), "Put", "hello".into());
        let mut stream = soon(receive_call(&listener)).await;
        let (second, _second) = fixture.provider("weight=1").await;
        stream.write_all(&reply).await.unwrap();
        stream.shutdown().await.unwrap();
        let result = call.await.unwrap();
        assert_eq!((result.is_ok(), second.calls()), (is_retried, is_retried.into()), "{case}: {result:?}");
    }
}

#[tokio::test]
async fn a_call_that_is_always_refused_fails_after_sixteen_retries() {
    let fixture = Fixture::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _registration = fixture.register(listener.local_addr().unwrap().port(), "").await;
    let call = spawn_call(&fixture.channel().build(), "Put", "hello".into());
    let mut connections = Vec::new();
    for _ in 0..17 {
        let mut stream = soon(receive_call(&listener)).await;
        stream.write_all(&frame(7, 0, &[0, 0])).await.unwrap();
        connections.push(stream);
    }
    assert_fails(call.await.unwrap(), Code::Unavailable, "the call to 127.0.0.1");
}

#[tokio::test]
async fn calls_continue_while_a_provider_recycles_its_connections() {
    let fixture = Fixture::new().await;
    let server = Server::builder().max_connection_age(Duration::from_millis(50));
    let provider = Provider::start_on(std::net::TcpListener::bind("127.0.0.1:0").unwrap(), server);
    let _registration = fixture.register(provider.port, "").await;
    let channel = fixture.channel().build();
    let connections = || {
        let peer = |head: &http::request::Parts| {
            head.extensions.get::<tonic::transport::server::TcpConnectInfo>().unwrap().remote_addr()
        };
        provider.requests().iter().map(peer).collect::<std::collections::HashSet<_>>().len()
    };
    let mut calls = 0;
    eventually(async || {
        let batch: Vec<_> = (0..32).map(|_| spawn_call(&channel, "Put", "hello".into())).collect();
        for call in batch {
            call.await.unwrap().unwrap();
            calls += 1;
        }
        connections() > 5
    })
    .await;
    assert_eq!(provider.calls(), calls);
}

#[tokio::test]
async fn a_stream_is_replayed_until_its_response_begins() {
    let fixture = Fixture::new().await;
    let (mut first, _first) = fixture.provider("").await;
    first.hold_calls();
    let channel = fixture.channel().idempotent(|_| true).balancer(RoundRobin::default()).build();
    let (sender, messages) = message_queue();
    let opening = tokio::spawn(open_stream(channel, messages));
    sender.send("one".into()).unwrap();
    sender.send("two".into()).unwrap();
    eventually(async || first.calls() == 1).await;
    let (mut second, _second) = fixture.provider("").await;
    first.kill();

    let mut replies = opening.await.unwrap().unwrap();
    sender.send("three".into()).unwrap();
    for expected in ["one", "two", "three"] {
        assert_eq!(soon(replies.message()).await.unwrap().unwrap(), expected);
    }
    let (third, _third) = fixture.provider("").await;
    second.kill();
    assert_fails(soon(replies.message()).await, Code::Unavailable, "broke off");
    assert_eq!(third.calls(), 0);
}

#[tokio::test]
async fn the_deadline_is_passed_on_and_ends_a_call_without_a_response() {
    let fixture = Fixture::new().await;
    let (provider, _registration) = fixture.provider("").await;
    let channel = fixture.channel().timeout(LONG).idempotent(|_| true).build();
    call(&channel).await.unwrap();
    let sent = provider.requests()[0].headers["grpc-timeout"].to_str().unwrap().to_owned();
    assert!((1..=60_000).contains(&sent.strip_suffix('m').unwrap().parse::<u32>().unwrap()), "{sent}");

    provider.hold_calls();
    let mut request = Request::new("hello".to_owned());
    request.set_timeout(SHORT);
    assert_fails(send(&channel, "Get", request).await, Code::DeadlineExceeded, "deadline exceeded");
    assert!(provider.calls() <= 2, "the call was retried after its deadline");
}

#[tokio::test]
async fn the_deadline_covers_the_response_stream() {
    let fixture = Fixture::new().await;
    let _provider = fixture.provider("").await;
    let (sender, messages) = message_queue();
    sender.send("one".into()).unwrap();
    let mut replies = open_stream(fixture.channel().timeout(LONG).build(), messages).await.unwrap();
    assert_eq!(soon(replies.message()).await.unwrap().unwrap(), "one");
    tokio::time::pause();
    tokio::time::advance(LONG).await;
    assert_fails(replies.message().await, Code::DeadlineExceeded, "during the response");
}

#[tokio::test]
async fn an_oversized_message_fails_with_the_encoding_error() {
    let fixture = Fixture::new().await;
    let (provider, _registration) = fixture.provider("").await;
    let channel = fixture.channel().idempotent(|_| true).build();
    let mut client = tonic::client::Grpc::new(channel).max_encoding_message_size(3);
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<String, String>::default();
    let result = client.unary(Request::new("hello".into()), "/test.Echo/Get".parse().unwrap(), codec);
    assert_fails(soon(result).await, Code::OutOfRange, "too large");
    assert_eq!(provider.calls(), 0);
}
