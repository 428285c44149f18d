//! Generates shell completions and man pages from the argument definitions.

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

/// The man page of `lockattr` itself, or of one subcommand.
pub(crate) fn man_page(subcommand: Option<&str>) -> Result<String, Failure> {
    let mut root = Arguments::command();
    // Gives the subcommands their full names and the global options.
    root.build();
    let mut page = match subcommand {
        None => root,
        Some(name) => {
            let command = root.find_subcommand(name).cloned();
            command.ok_or_else(|| {
                Failure::usage(format!("unrecognized subcommand `{name}`; see `lockattr --help`"))
            })?
        }
    };
    // The synopsis that `Man` generates by default omits the options' values.
    let usage = page.render_usage().to_string();
    let page = page.override_usage(usage.trim_start_matches("Usage: ").to_owned());
    let mut text = Vec::new();
    Man::new(page).render(&mut text).map_err(|error| Failure::internal(error.to_string()))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
