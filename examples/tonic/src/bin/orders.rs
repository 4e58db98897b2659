//! Usage: `orders ZOOKEEPER`

use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zk_recipes::grpc::{Channel, JavaClient, JavaError};
use zk_recipes::{Client, dubbo::Registry};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Order {
    id: i64,
    item_names: Vec<String>,
    state: State,
    /// A `BigDecimal`.
    total: String,
    /// A `Date`, in milliseconds since 1970.
    created: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum State {
    Draft,
    Placed,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let zk = Client::connect(&std::env::args().nth(1).ok_or("usage: orders ZOOKEEPER")?).await?;
    let consumer = "consumer://127.0.0.1/shop.Orders?application=web&group=eu&version=1.0";
    let directory = Registry::new(&zk).subscribe(&consumer.parse()?).await?;
    let channel = Channel::dubbo(directory).timeout(Duration::from_secs(10));
    let orders = JavaClient::new(channel.idempotent(|method| method == "find").build())
        .declarations(include_str!("../orders.javap"))?;

    let item_names = vec!["tea".to_owned()];
    let draft = Order { id: 1, item_names, state: State::Draft, total: "4.50".into(), created: None };
    let placed: Order = orders.call("place", ("ann", &draft)).await?;
    println!("order {} is {:?}, for {}", placed.id, placed.state, placed.total);

    // An overloaded method needs its parameter types.
    let missing: Option<Order> = orders.call("find(long)", (2,)).await?;
    let all: Vec<Order> = orders.call("find(java.lang.String)", ("ann",)).await?;
    println!("order 2: {missing:?}; orders of ann: {}", all.len());

    match orders.call::<Order>("place", (None::<&str>, &draft)).await {
        Err(JavaError::Exception { class, message, .. }) => {
            println!("{class}: {}", message.unwrap_or_default())
        }
        other => println!("unexpected: {other:?}"),
    }
    Ok(zk.close().await?)
}
