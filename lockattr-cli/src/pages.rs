//! Completions and manual pages, made from the description of the options.

use clap::CommandFactory as _;
use clap_complete::Shell;
use clap_mangen::Man;

use crate::args::Arguments;
use crate::exit::Failure;

pub(crate) fn completions(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "lockattr", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// The page of `lockattr` as a whole, or of one of its commands.
pub(crate) fn manual(of: Option<&str>) -> Result<String, Failure> {
    let mut whole = Arguments::command();
    // Gives the commands their full names, and the options that all have.
    whole.build();
    let mut page = match of {
        None => whole,
        Some(name) => {
            let command = whole.find_subcommand(name).cloned();
            command.ok_or_else(|| {
                Failure::usage(format!("unrecognized subcommand `{name}`; see `lockattr --help`"))
            })?
        }
    };
    // The synopsis that `Man` makes itself has options without their values.
    let usage = page.render_usage().to_string();
    let page = page.override_usage(usage.trim_start_matches("Usage: ").to_owned());
    let mut text = Vec::new();
    Man::new(page).render(&mut text).map_err(|error| Failure::broken(error.to_string()))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
