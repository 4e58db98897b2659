//! Command-line front end of the recipe explorer ([`zk_tests::explorer`]), which tests the recipes under simulated
//! faults. It runs a range of seeds, or replays one seed with a trace.
//!
//! ```text
//! cargo explore --recipe lock --seed 17 --trace
//! cargo explore [--recipe lock] --from 1 --seeds 1000 [--calm] [--twice]
//! cargo explore --recipe fifo --seed 2 --calm --sweep [--point 17]
//! ```
//!
//! `cargo explore` is an alias in `.cargo/config.toml` that builds with the flags needed for exact replays. One
//! core runs about 2,000 seeds of a recipe per minute.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use zk_tests::Seeds;
use zk_tests::explorer::{Plan, Recipe, replay_command, run, sweep_plans};
use zk_tests::sim::Tracing;

/// Test the recipes in virtual time, with faults determined by a seed
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    seeds: Seeds,
    /// Test only this recipe
    #[arg(long, value_parser = parse_recipe)]
    recipe: Option<Recipe>,
    /// Move on to the next recipe after this many failures
    #[arg(long, value_name = "N", default_value_t = 10)]
    stop: u32,
    /// Run each seed twice and fail if the runs differ
    #[arg(long)]
    twice: bool,
    /// Repeat each seed for every await point and request, with a dropped future or a lost reply there
    #[arg(long, conflicts_with = "twice")]
    sweep: bool,
    /// Run only this point of the sweep
    #[arg(long, value_name = "N", requires = "sweep")]
    point: Option<usize>,
}

fn parse_recipe(name: &str) -> Result<Recipe, String> {
    let names = || Recipe::ALL.iter().map(|recipe| recipe.name()).collect::<Vec<_>>().join(", ");
    Recipe::from_name(name).ok_or_else(|| format!("unknown recipe; expected one of: {}", names()))
}

fn main() -> ExitCode {
    let Args { seeds, recipe, stop, twice, sweep, point } = Args::parse();
    let recipes = recipe.map_or_else(|| Recipe::ALL.to_vec(), |recipe| vec![recipe]);
    let tracing = if seeds.trace { Tracing::On } else { Tracing::Off };
    let make_plan = if seeds.calm { Plan::fault_free } else { Plan::from_seed };
    let mut failures = 0;
    for recipe in recipes {
        let started = Instant::now();
        let (mut virtual_us, mut successes, mut faults, mut failed, mut runs) = (0, 0, 0, 0, 0);
        let plans = seeds.range().flat_map(|seed| {
            let plan = make_plan(recipe, seed);
            let plans = if sweep { sweep_plans(&plan) } else { vec![plan] };
            plans.into_iter().enumerate().filter(|(index, _)| point.is_none_or(|point| point == *index))
        });
        for (index, plan) in plans {
            let seed = plan.seed;
            if seeds.verbose {
                println!("{plan:?}");
            }
            let report = run(plan, tracing);
            runs += 1;
            virtual_us += report.virtual_us;
            successes += report.successes;
            faults += report.faults;
            if seeds.verbose {
                println!("{report:?}");
            }
            if let Some(violation) = &report.violation {
                failed += 1;
                let calm = if seeds.calm { " --calm" } else { "" };
                let point = if sweep { format!(" --sweep --point {index}") } else { String::new() };
                let replay = replay_command(recipe, seed);
                println!("{} seed {seed}: {violation}\n  replay: {replay}{calm}{point}", recipe.name());
            }
            if twice {
                let replay = run(make_plan(recipe, seed), Tracing::Off);
                if (replay.hash, replay.virtual_us) != (report.hash, report.virtual_us) {
                    failed += 1;
                    println!("{} seed {seed}: two runs differ", recipe.name());
                }
            }
            if failed >= stop {
                break;
            }
        }
        let (wall, virtual_s) = (started.elapsed().as_secs_f64(), virtual_us as f64 / 1e6);
        println!(
            "{}: {runs} runs, {failed} failures, {successes} successes, {faults} faults, {virtual_s:.0} virtual s \
             in {wall:.1} s: {:.0} runs per minute",
            recipe.name(),
            f64::from(runs) / wall * 60.0
        );
        failures += failed;
    }
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
