//! Usage: `consumer ZOOKEEPER NAME...`

use std::error::Error;
use std::time::Duration;

use greeter::HelloRequest;
use greeter::greeter_client::GreeterClient;
use zk_recipes::{Client, dubbo::Registry, grpc::Channel};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let zk = Client::connect(&arguments.next().ok_or("usage: consumer ZOOKEEPER NAME...")?).await?;

    let consumer = "consumer://127.0.0.1/demo.Greeter?application=web&protocol=tri".parse()?;
    let directory = Registry::new(&zk).subscribe(&consumer).await?;
    let mut greeter = GreeterClient::new(Channel::dubbo(directory).timeout(Duration::from_secs(30)).build());

    for name in arguments {
        println!("{}", greeter.say_hello(HelloRequest { name }).await?.into_inner().message);
    }
    Ok(zk.close().await?)
}
