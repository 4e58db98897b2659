//! Stands in for the payment and shipping services. The parent process plays them, over this process's standard streams.

use std::io;

use zk_recipes::jobs::Failure;

/// Sends a line to the parent, which either replies or kills this process.
async fn request(line: String) -> io::Result<String> {
    let exchange = move || {
        let mut replies = io::stdin().lines();
        println!("{line}");
        replies.next().unwrap_or_else(|| std::process::exit(1))
    };
    tokio::task::spawn_blocking(exchange).await?
}

pub async fn call(action: &str, order: &str) -> Result<String, Failure> {
    request(format!("{order} is about to {action}")).await?;
    Ok(request(format!("{order} calls {action}")).await?)
}

pub async fn pack(item: &str, order: &str) -> Result<(), Failure> {
    request(format!("{order} is about to pack")).await?;
    if item == "unicorn" { Err(Failure::permanent(format!("no {item} in stock"))) } else { Ok(()) }
}
