//! Renders the manual's command reference from the help texts, and checks that the committed page is current.
//! `UPDATE_DOCS=1` rewrites it.

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command, CommandFactory};
use gemel_test_support::sources::root;

use crate::args::Arguments;

#[test]
fn the_command_reference_is_current() {
    let (path, page) = (root().join("docs/manual/commands.md"), page());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let current = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(current == page, "{} is out of date: run this test with UPDATE_DOCS=1", path.display());
}

#[test]
fn the_reference_omits_hidden_commands_and_lists_global_options_once() {
    let page = page();
    assert!(page.contains("\n### volume create\n") && !page.contains("gemel man"));
    assert_eq!(page.matches("\n- `--json`").count(), 1);
}

fn page() -> String {
    let mut program = Arguments::command();
    program.build();
    let index: Vec<_> = subcommands(&program).map(|noun| format!("[{0}](#{0})", noun.get_name())).collect();
    let global: Vec<_> =
        program.get_arguments().filter(|argument| argument.is_global_set()).map(item).collect();
    let mut blocks = vec![HEAD.to_owned(), index.join(",\n"), "## Global options".into(), global.join("\n")];
    blocks.extend(program.get_after_help().map(sentences));
    subcommands(&program).for_each(|noun| describe(noun, noun.get_name(), &mut blocks));
    blocks.join("\n\n") + "\n"
}

/// Appends the sections of a command and its subcommands. `name` is the command line after `gemel`.
fn describe(command: &Command, name: &str, blocks: &mut Vec<String>) {
    let is_runnable = !command.is_subcommand_required_set();
    let is_noun = !name.contains(' ');
    if is_noun || is_runnable {
        let about = command.get_long_about().or(command.get_about());
        let mut text: Vec<_> = about.into_iter().chain(command.get_after_help()).map(sentences).collect();
        text.extend(command.get_visible_aliases().map(|alias| format!("Alias: `{alias}`.")));
        blocks.push(format!("{} {name}", if is_noun { "##" } else { "###" }));
        blocks.extend(is_runnable.then(|| synopsis(command, name)));
        blocks.push(text.join(" "));
        let items: Vec<_> = own_arguments(command).map(item).collect();
        blocks.extend((!items.is_empty()).then(|| items.join("\n")));
    }
    subcommands(command).for_each(|verb| describe(verb, &format!("{name} {}", verb.get_name()), blocks));
}

/// The command with its positional arguments and required options.
fn synopsis(command: &Command, name: &str) -> String {
    let mut words = vec![format!("gemel {name}")];
    for argument in own_arguments(command) {
        if argument.is_required_set() {
            words.push(usage(argument));
        } else if argument.is_positional() {
            words.push(format!("[{}]", usage(argument)));
        }
    }
    format!("`{}`", words.join(" "))
}

/// The list item of an argument: its help, environment variable, default and possible values.
fn item(argument: &Arg) -> String {
    let mut parts = vec![format!("- `{}`:", usage(argument))];
    parts.extend(argument.get_long_help().or(argument.get_help()).map(sentences));
    parts.extend(argument.get_env().map(|name| format!("Environment: `{}`.", name.to_string_lossy())));
    if argument.get_action().takes_values() {
        let defaults = argument.get_default_values().iter();
        parts.extend(defaults.map(|value| format!("Default: `{}`.", value.to_string_lossy())));
        for value in argument.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            let help = value.get_help().map(|help| format!(": {}", sentences(help))).unwrap_or_default();
            parts.push(format!("\n  - `{}`{help}", value.get_name()));
        }
    }
    parts.join(" ").replace(" \n", "\n")
}

/// An argument as it is typed, such as `--size SIZE` or `VOLUME…`.
fn usage(argument: &Arg) -> String {
    let mut words: Vec<_> = argument.get_long().map(|long| format!("--{long}")).into_iter().collect();
    if argument.get_action().takes_values() {
        words.extend(argument.get_value_names().unwrap_or_default().iter().map(ToString::to_string));
    }
    let is_list = argument.is_positional() && matches!(argument.get_action(), ArgAction::Append);
    words.join(" ") + if is_list { "…" } else { "" }
}

/// A help text on one line, with the final full stop that clap removes.
fn sentences(help: &StyledStr) -> String {
    let line = help.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    format!("{}.", line.trim_end_matches('.'))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_shown = |argument: &&Arg| !argument.is_global_set() && !argument.is_hide_set();
    command.get_arguments().filter(is_shown).filter(|argument| argument.get_id() != "help")
}

const HEAD: &str = "# Command reference\n\n\
    <!-- Generated from the help texts: UPDATE_DOCS=1 cargo test -p gemel-cli reference -->\n\n\
    This page lists the commands of `gemel`, as `--help` and the manual pages describe them. For the services, see\n\
    `gemeld --help` and `gemel-witness --help`.";
