//! Boards lose their cards, and an [owner](owner) who has only the backups' URL, login and passphrase does what the
//! programs print. The owner sees only commands, their output, and a [client](oracle). These rules must hold:
//!
//! 1. The client never sees two stores, except on boards that were out of reach and that a restore has named.
//! 2. No acknowledged write that some board still has goes out of service, with the same exception.
//! 3. The printed commands lead to one cluster that serves, makes backups, and restores from the plain URL.
//! 4. Two stores that can reach each other both report that.
//! 5. Every printed command works, and none blocks without output. An announced join needs no further command. The
//!    doctor calls nothing a fault that then works.
//! 6. Backups are scheduled after an incident, or the status warns.
//!
//! A life begins with its cluster: `init3` from `bramble init`, `flags3` from etcd's flags, or `alone1` without a peer
//! URL. Its backups are encrypted, at a `file://` URL. These suffixes change that:
//!
//! ```text
//!   +plain      the backups are not encrypted         +follower  only the last board has backup settings
//!   +stick      they are images in a directory        +witness   the cluster has a witness
//!   +login      they are on a WebDAV server           +auth      clients need a password
//!   +old        the last release has made them, and the boards were upgraded since
//! ```
//! Then follow words, with digits for boards:
//!
//! ```text
//!   die01            the cards die                     restore01  new cards are restored on a terminal, in turn
//!   off0 on0         switched off, and on again        script01   the same at once, without a terminal
//!   away0 back0      off and out of reach, and back    start10    the owner runs what the restores have printed
//!   address0 name0   the board gets a new one          early0     the service starts on the blank card; 3 is the spare
//!   remove0          a dead card's member is removed   keep0      the owner tries `keep`, and declines if it asks
//!   passphrase       all boards get a new one          doctor0    the owner asks the doctor, and for the status
//!   rehearse         a drill on the spare              typo       the next passphrase is mistyped
//!   isolated         the same, out of the boards' reach  ctrlc    the owner presses Ctrl-C at the next prompt
//!   delay arrive     an upload begins, and ends        serve      the owner follows advice until the new cards serve
//!   write            the client writes                 settle     the owner follows all advice, until all is well
//! ```
//! `BRAMBLE_CARDS="init3 die2 address2 restore2 settle"` runs one life. With `--nocapture`, it prints what the owner saw.
mod advice;
mod chance;
mod oracle;
mod outcome;
mod owner;
mod printed;
mod service;
mod shell;
mod site;
mod storage;

use bramble_tests::rng::Rng;
use bramble_tests::tools::skip;

use owner::{Console, Owner};
use shell::Slip;
use site::{Power, Site};

fn live(life: &str) {
    let (cluster, words) = life.split_once(' ').expect("a cluster and words");
    let Some(site) = Site::new(cluster) else { return };
    let rng = Rng::from_seed(life.bytes().fold(0, |seed: u64, byte| seed.rotate_left(5) ^ u64::from(byte)));

    let mut owner = Owner::new(site, rng);
    owner.settle();
    if cluster.contains("+old") {
        owner.site.upgrade();
    }

    for word in words.split(' ') {
        owner.site.note(word);
        take(&mut owner, word);
    }
    owner.check_plain_url();
    println!("passed: {life}\n{}", owner.site.diary());
}

fn take(owner: &mut Owner, word: &str) {
    let verb = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let boards: Vec<_> = word[verb.len()..].bytes().map(|digit| usize::from(digit - b'0')).collect();

    match verb {
        "restore" => owner.restore(&boards, Console::Terminal),
        "script" => owner.restore(&boards, Console::Script),
        "start" => owner.start(&boards),
        "typo" => owner.slip = Some(Slip::MistypesPassphrase),
        "ctrlc" => owner.slip = Some(Slip::PressesCtrlC),
        "rehearse" => owner.rehearse(),
        "isolated" => owner.rehearse_in_isolation(),
        "passphrase" => owner.change_passphrase(),
        "delay" => owner.delay_upload(),
        "arrive" => owner.site.storage.deliver(),
        "write" => owner.site.until_served(),
        "serve" => owner.bring_into_service(),
        "settle" => owner.settle(),
        _ => boards.into_iter().for_each(|board| befall(owner, verb, board)),
    }
}

fn befall(owner: &mut Owner, verb: &str, board: usize) {
    match verb {
        "die" => owner.lose_card(board),
        "off" => owner.site.switch(board, Power::Off),
        "away" => owner.site.switch(board, Power::Away),
        "on" | "back" => owner.site.switch(board, Power::On),
        "address" => owner.site.readdress(board),
        "name" => owner.site.rename(board),
        "remove" => owner.remove_member_of(board),
        "early" => owner.start_early(board),
        "keep" => owner.try_keep(board),
        "doctor" => owner.consult_doctor(board),
        _ => panic!("{verb} is no word of a life"),
    }
}

fn live_all(lives: Vec<String>) {
    crate::parallel::live_all("BRAMBLE_CARDS", lives, live);
}

#[test]
fn a_card_without_the_cas_is_invited() {
    live("init3+plain die2 script2 start2 keep2 settle");
}

#[test]
fn two_new_cards_start_in_reverse_order() {
    live("init2 die01 typo restore01 start10 settle");
}

#[test]
fn new_cards_in_chosen_lives() {
    let usual = [
        "init3 die012 script012 settle",
        "init3 die2 remove2 script2 settle",
        "init3 die2 address2 name2 restore2 settle",
        "init2+witness die01 address01 name01 script01 settle",
        "init3 off1 write off2 die0 on1 restore0 settle",
        "flags2+auth die0 script0 settle",
        "init1 isolated die0 restore0 settle",
        "init3+follower passphrase die012 address0 restore012 settle",
        "init3 away12 die0 address0 restore0 start0 back12 settle",
        "init3 away20 die1 address1 name1 script1 start1 back20 settle address0 settle die1 remove1 restore1 settle",
        "init2+witness away1 die0 address0 restore0 start0 back1 settle die01 name0 address1 restore01 settle",
        "init3 address1 settle off12 die0 address0 restore0 settle",
        "init1+stick die0 restore0 settle die0 restore0 settle",
        "init2+stick away1 die0 restore0 start0 back1 settle die0 address0 restore0 start0 settle",
        "flags3+stick away12 die0 address0 restore0 start0 back12 settle",
        "init2+plain die1 address1 name1 script1 start1 settle",
        "init3+stick away2 die01 restore0 start0 address2 back2 restore1 settle",
        "init1+login+old die0 ctrlc restore0 doctor0 settle",
        "alone1 early3 rehearse die0 early0 restore0 settle",
        "init3 delay die012 address012 restore0 arrive restore12 start210 settle",
        "init2 delay die01 restore0 arrive restore1 start10 settle die01 restore01 settle",
        "init3 die012 restore012 die0 start12 doctor1 serve restore0 settle",
        "flags2+auth+plain die10 address01 name1 restore1 restore0 die1 start0 serve restore1 start1 settle",
        "init3 die012 address012 name12 restore01 die0 start1 serve script2 restore0 settle",
    ];
    let lives = std::env::var("BRAMBLE_CARDS").unwrap_or_else(|_| usual.join(","));
    live_all(lives.split(',').map(str::to_owned).collect());
}

fn live_by_chance(count: u64) {
    let first = Rng::first_seed();
    live_all((first..first + count).map(|seed| chance::life(&mut Rng::from_seed(seed))).collect());
}

#[test]
fn new_cards_in_a_few_random_lives() {
    live_by_chance(8);
}

/// `BRAMBLE_LIVES=60` runs sixty lives, beginning with the seed `BRAMBLE_SEED`.
#[test]
fn new_cards_in_new_lives() {
    match Rng::number("BRAMBLE_LIVES") {
        Some(count) => live_by_chance(count),
        None => skip("BRAMBLE_LIVES is not set", "set BRAMBLE_LIVES=3"),
    }
}
