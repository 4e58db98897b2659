//! Relays that count the traffic of a client, or make the server look older.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// Relays connections to `server`, and counts their bytes.
pub async fn counting_relay(server: String, bytes: Arc<AtomicUsize>) -> String {
    relay(server, move |(from_client, to_client), (from_server, to_server)| {
        tokio::spawn(copy(from_client, to_server, bytes.clone()));
        tokio::spawn(copy(from_server, to_client, bytes.clone()));
    })
    .await
}

/// Relays connections to `server` as if that were Apache 3.5, which refuses a persistent watch and then closes the connection. It counts the refusals.
pub async fn relay_without_persistent_watches(server: String, refusals: Arc<AtomicUsize>) -> String {
    const ADD_WATCH: [u8; 4] = 106i32.to_be_bytes();
    const UNKNOWN_OPERATION: [u8; 4] = 999i32.to_be_bytes();
    async fn requests(
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        refusals: Arc<AtomicUsize>,
    ) -> std::io::Result<()> {
        loop {
            let length = from.read_u32().await?;
            let mut frame = vec![0; length as usize];
            from.read_exact(&mut frame).await?;
            if frame[4..8] == ADD_WATCH {
                refusals.fetch_add(1, Ordering::Relaxed);
                frame[4..8].copy_from_slice(&UNKNOWN_OPERATION);
            }
            to.write_all(&[&length.to_be_bytes(), &frame[..]].concat()).await?;
        }
    }
    relay(server, move |(from_client, to_client), (from_server, to_server)| {
        tokio::spawn(requests(from_client, to_server, refusals.clone()));
        tokio::spawn(copy(from_server, to_client, Arc::default()));
    })
    .await
}

type Halves = (OwnedReadHalf, OwnedWriteHalf);

/// Calls `join` with the client's and the server's end of each connection. Returns the relay's address.
async fn relay(server: String, join: impl Fn(Halves, Halves) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await
            && let Ok(upstream) = TcpStream::connect(&server).await
        {
            [&client, &upstream].iter().for_each(|end| end.set_nodelay(true).unwrap());
            join(client.into_split(), upstream.into_split());
        }
    });
    address
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bytes: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = from.read(&mut buffer).await? {
        bytes.fetch_add(length, Ordering::Relaxed);
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}
