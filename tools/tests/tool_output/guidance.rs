//! What somebody sees who does not know the commands yet.
use bramble_tools::testing::CommandLine;

use crate::manual;

fn output_of(words: &[&str]) -> String {
    let output = manual::run(words);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn a_guessed_command_leads_to_the_right_one() {
    for (guess, meant, never) in [
        ("restore backup.image", "`bramblectl snapshot restore`", "recover"),
        ("ls", "`bramblectl get '' --prefix --keys-only`", "add-tls"),
        ("backup save backup.image", "`bramblectl snapshot save`", "setup"),
        ("snapshot setup", "`bramblectl backup setup`", "status"),
        ("doctr", "'doctor'", "did you mean"),
        ("invite-frist", "unknown command", "invite-first"),
        ("backup work3r", "unknown command", "worker"),
        ("cat /registry/secrets/shop/password", "the source is missing", "<KEY"),
        ("cat file:///backups", "<KEY|KIND/NAME>", "the source is missing"),
        ("history /registry/secrets/shop/password", "To search backups instead", "<KEY"),
        ("history file:///backups", "name an object or a key", "To search backups instead"),
    ] {
        let text = output_of(&Vec::from_iter(guess.split(' ')));
        assert!(text.contains(meant) && !text.contains(never), "{guess}: {text}");
    }
}

#[test]
fn without_a_command_the_help_is_printed() {
    assert_eq!(manual::run(&[]), manual::run(&["-h"]));
    assert!(!output_of(&["cert"]).contains("Error"));
}

#[test]
fn each_help_begins_with_what_the_command_does() {
    let program = CommandLine::program();
    let mut unvisited: Vec<_> = program.get_subcommands().map(|command| (Vec::new(), command)).collect();

    while let Some((mut words, command)) = unvisited.pop() {
        words.push(command.get_name());
        unvisited.extend(command.get_subcommands().map(|below| (words.clone(), below)));

        let help = output_of(&[&["help"], &words[..]].concat());
        let about = command.get_long_about().or(command.get_about()).expect("a description").to_string();
        assert!(help.starts_with(&format!("{about:.20}")), "{help}");
        assert!(help.ends_with("see `bramblectl --help-all`.\n") && !help.contains("--output <"), "{help}");
    }
}
