//! Which clients are served in each server state, tested over real sockets.

use std::time::Duration;

use zk_proto::jute::Writer;
use zk_proto::{ConnectRequest, ConnectResponse, ErrorCode, OpCode, Reader, SessionId};
use zk_test_support::wire::{Wire, encode, encode_connect, new_session};

use super::Server;
use crate::net::Serving;

/// Sends a connect request.
fn connect(server: &Server, read_only: Option<bool>) -> Wire {
    let mut wire = Wire::connect(server.local_addr());
    wire.send_raw(&encode_connect(&ConnectRequest { read_only, ..new_session(60_000) }));
    wire
}

/// Opens a session. Also returns the `readOnly` flag of the response.
fn open(server: &Server, read_only: Option<bool>) -> (Wire, Option<bool>) {
    let mut wire = connect(server, read_only);
    let frame = wire.recv().expect("the connection was closed");
    let response = ConnectResponse::decode(&mut Reader::new(&frame)).unwrap();
    assert_ne!(response.session_id, SessionId::NONE);
    (wire, response.read_only)
}

fn serve(server: &Server, serving: Serving) {
    server.state.net.serve(serving);
}

#[test]
fn a_non_serving_server_rejects_clients_but_answers_four_letter_commands() {
    let server = Server::builder().memory().start().unwrap();
    let (mut client, read_only) = open(&server, Some(true));
    assert_eq!(read_only, Some(false));
    serve(&server, Serving::Closed);
    client.assert_closed();
    for read_only in [None, Some(false), Some(true)] {
        connect(&server, read_only).assert_closed();
    }
    let mut word = Wire::connect(server.local_addr());
    // A command that arrives in pieces must not be mistaken for a frame length.
    for piece in [&b"ru"[..], b"ok"] {
        word.send_raw(piece);
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(word.read_to_end(), b"imok");

    serve(&server, Serving::All);
    assert_eq!(open(&server, None).1, None);
}

#[test]
fn read_only_mode_serves_only_reads_to_read_only_clients() {
    let server = Server::builder().memory().start().unwrap();
    let (mut before, _) = open(&server, Some(true));
    serve(&server, Serving::ReadOnly);
    before.assert_closed();
    connect(&server, None).assert_closed();
    connect(&server, Some(false)).assert_closed();

    let (mut client, read_only) = open(&server, Some(true));
    assert_eq!(read_only, Some(true));
    let no_watch = [0];
    for (op, rest, err) in [
        (OpCode::Exists, &no_watch[..], 0),
        (OpCode::GetData, &no_watch, 0),
        (OpCode::GetChildren2, &no_watch, 0),
        (OpCode::Create, &[0xff; 12], -119),
        // A write is rejected whether or not its body can be decoded.
        (OpCode::SetData, &[], -119),
        (OpCode::Multi, &[], -119),
        (OpCode::Delete, &[0, 0, 0, 0], -119),
        (OpCode::Reconfig, &[], -119),
        (OpCode::Sync, &[], -119),
    ] {
        let mut body = Vec::new();
        body.put_str("/");
        body.extend_from_slice(rest);
        client.send_raw(&encode(7, op, &body));
        assert_eq!(client.reply().err, ErrorCode(err), "{op:?}");
    }
    client.send_raw(&encode(8, OpCode::CloseSession, &[]));
    assert_eq!(client.reply().err, ErrorCode::OK);
    client.assert_closed();

    let (mut reader, _) = open(&server, Some(true));
    serve(&server, Serving::All);
    reader.assert_closed();
}
