//! `zk generate`: writes the Rust types, traits and clients for the Dubbo interfaces in a jar.
//!
//! `jar` reads the class files as the declarations that the library understands, `model` decides which Rust items they need, and
//! `source` prints those with the `names` that it has chosen.

mod initializers;
mod jar;
mod model;
mod names;
mod signatures;
mod source;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use crate::error::{Context, Result};
use crate::output::escape;

#[derive(Args)]
pub struct GenerateArgs {
    /// The jar with the interfaces, followed by any jars with further classes that they use.
    #[arg(required = true, value_name = "JAR")]
    jars: Vec<PathBuf>,
    /// The Rust module to write, such as `src/api.rs`.
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// An interface, by its full name. Repeat it for several. By default, all public interfaces of the first jar that are no type of a value.
    #[arg(short, long, value_name = "NAME")]
    interface: Vec<String>,
}

pub fn run(GenerateArgs { jars, output, interface }: &GenerateArgs) -> Result<ExitCode> {
    let jars = jar::read(jars)?;
    let model = model::Model::new(&jars.classes, interface)?.allowing(&jars.allowed);
    let (module, remarks) = source::print(&model);
    for remark in model.remarks.iter().chain(&remarks) {
        eprintln!("zk: {}", escape(remark));
    }
    std::fs::write(output, module).context(output.display())?;
    Ok(ExitCode::SUCCESS)
}
