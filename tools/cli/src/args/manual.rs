//! Man pages: one for each command, generated from the `--help` texts.

use std::fs;
use std::io;
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use protocol::reply::Effect;

use crate::output::report::Report;

/// Writes the pages of `whole` and all its subcommands to `dir`, creating the directory if needed.
pub(crate) fn write(whole: Command, dir: &Path) -> Result<(), Report> {
    let refused = |path: &Path, error: &io::Error| {
        Report::local(format!("{} cannot be written: {error}", path.display()), Effect::None)
    };
    fs::create_dir_all(dir).map_err(|error| refused(dir, &error))?;
    let mut whole = whole.disable_help_subcommand(true);
    whole.build();
    for (name, page) in pages(&whole) {
        let path = dir.join(name);
        page.and_then(|page| fs::write(&path, page)).map_err(|error| refused(&path, &error))?;
    }
    Ok(())
}

/// Returns the file name and contents of each page. Hidden commands have no page.
fn pages(command: &Command) -> Vec<(String, io::Result<Vec<u8>>)> {
    let below = command.get_subcommands().filter(|command| !command.is_hide_set()).flat_map(pages);
    let page = Man::new(command.clone()).source(concat!("raftkv ", env!("CARGO_PKG_VERSION"))).manual("raftkv");
    let mut text = Vec::new();
    let rendered = page.render(&mut text).map(|()| {
        text.extend(examples(command).into_bytes());
        text
    });
    below.chain([(page.get_filename(), rendered)]).collect()
}

/// Renders a command's examples as the last section of its page, keeping their line breaks.
fn examples(command: &Command) -> String {
    let Some(examples) = command.get_before_help().map(ToString::to_string) else { return String::new() };
    let lines = examples.lines().filter(|line| *line != "Examples:");
    let line = |line: &str| format!("\\&{}\n", line.replace('\\', "\\e").replace('-', "\\-"));
    format!(".SH EXAMPLES\n.nf\n{}.fi\n", lines.map(line).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_page_that_ends_with_its_examples() {
        let inner = Command::new("show").about("Show it").before_help("Examples:\n  tool show -a \\n\n  .hidden");
        let whole = Command::new("tool").about("A tool").subcommand(inner).subcommand(Command::new("own").hide(true));
        let dir = tempfile::tempdir().expect("a directory");
        write(whole, &dir.path().join("man1")).expect("written");
        let mut names: Vec<_> = fs::read_dir(dir.path().join("man1")).expect("a directory").flatten().collect();
        names.sort_by_key(fs::DirEntry::file_name);
        assert_eq!(names.iter().map(fs::DirEntry::file_name).collect::<Vec<_>>(), ["tool-show.1", "tool.1"]);
        let page = fs::read_to_string(names[0].path()).expect("a page");
        assert!(page.ends_with(".SH EXAMPLES\n.nf\n\\&  tool show \\-a \\en\n\\&  .hidden\n.fi\n"), "{page}");
        assert!(page.contains("Show it"), "{page}");

        let file = dir.path().join("file");
        fs::write(&file, "").expect("written");
        let refused = write(Command::new("tool"), &file).expect_err("no directory");
        assert!(refused.what.contains(&format!("{} cannot be written", file.display())));
    }
}
