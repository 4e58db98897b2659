//! Mutation testing for the simulator: enables each injected bug in turn, and reports how many seeds the
//! simulator needs to detect it. Fails if a bug goes undetected.
//!
//! Run it with `.ci/full injected-bugs`, which patches the bugs in first.

use std::process::ExitCode;

use zk_server::mutation::{self, Mutation};
use zk_tests::sim::{Params, Tracing, run};

/// Each bug must be detected within this many seeds of one kind of run.
const SEEDS_MAX: u64 = 300;

/// The kinds of run, with the option of `simulate` that selects each.
const KINDS: [Kind; 2] = [(Params::from_seed, ""), (Params::with_contested_elections, " --elections")];

type Kind = (fn(u64) -> Params, &'static str);

fn main() -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let violation = |(params, _): Kind, seed| run(params(seed), Tracing::Off).violation;
    let mut all_found = true;
    println!("| bug | seeds | detected as |\n|---|---|---|");
    let only = std::env::args().nth(1);
    for mutation in Mutation::ALL {
        if only.as_ref().is_some_and(|only| *only != format!("{mutation:?}")) {
            continue;
        }
        mutation::set(Some(mutation));
        let mut runs = KINDS.into_iter().flat_map(|kind| (1..=SEEDS_MAX).map(move |seed| (kind, seed)));
        let found = runs.find_map(|(kind, seed)| Some((kind, seed, violation(kind, seed)?)));
        mutation::set(None);
        match found {
            Some((kind @ (_, option), seed, _)) if violation(kind, seed).is_some() => {
                println!("| {mutation:?} | {seed}{option} | this seed also fails without the bug |");
                all_found = false;
            }
            Some(((_, option), seeds, text)) => {
                let line = text.lines().next().unwrap_or_default();
                println!(
                    "| {mutation:?} | {seeds}{option} | {} |",
                    line.chars().take(120).collect::<String>()
                );
            }
            None => {
                println!("| {mutation:?} | more than {SEEDS_MAX} | not detected |");
                all_found = false;
            }
        }
    }
    if all_found { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
