//! The clients of the `fleet` check. Each mode answers every line of its standard input with a JSON object.
//!
//! Usage: `fleet_clients simulated SEED SERVICES ADDRESS...` or `fleet_clients holders NAMES LOAD_BALANCER LOCKS`

mod holders;
mod java_client;
mod simulated;
mod workloads;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match &args[..] {
        [mode, seed, services, members @ ..] if mode == "simulated" => {
            let members = members.iter().map(|member| Ok(member.parse()?)).collect::<Result<_>>()?;
            runtime.block_on(simulated::run(seed.parse()?, services.parse()?, members))
        }
        [mode, names, balancer, locks] if mode == "holders" => {
            runtime.block_on(holders::run(names, balancer, locks.parse()?))
        }
        _ => {
            Err("usage: fleet_clients simulated SEED SERVICES ADDRESS... | holders NAMES LOAD_BALANCER LOCKS"
                .into())
        }
    }
}
