//! Boards lose their cards, and an [owner](owner) who has only the backup's URL and passphrase does what the programs
//! print. An [oracle](oracle) checks what a client sees meanwhile.
//!
//! A life begins with its cluster, such as `init3`, `init2+witness`, `flags2+auth` or `init3+follower`, in which only the
//! last board has backup settings. Then follow words, with digits for boards:
//!
//! ```text
//!   die01            the cards die                     restore01  new cards are restored on a terminal, in turn
//!   off0 on0         switched off, and on again        script01   the same at once, without a terminal
//!   away0 back0      off and out of reach, and back    remove0    the member of a dead card is removed
//!   address0 name0   the board gets a new one          passphrase all boards get a new one
//!   rehearse         a drill on a spare                isolated   the same, where the spare reaches no board
//!   write            the client writes                 settle     the owner follows all advice, until all is well
//! ```
//! `BRAMBLE_CARDS="init3 die2 address2 restore2 settle"` runs one life.
mod chance;
mod oracle;
mod owner;
mod site;

use bramble_tests::rng::Rng;
use bramble_tests::tools::skip;

use owner::{Console, Owner};
use site::{Power, Site};

fn live(life: &str) {
    let (cluster, words) = life.split_once(' ').expect("a cluster and words");
    let Some(site) = Site::new(cluster) else { return };
    let rng = Rng::from_seed(life.bytes().fold(0, |seed: u64, byte| seed.rotate_left(5) ^ u64::from(byte)));

    let mut owner = Owner::new(site, rng);
    owner.settle();
    for word in words.split(' ') {
        owner.site.note(word);
        take(&mut owner, word);
    }
    owner.check_plain_url();
}

fn take(owner: &mut Owner, word: &str) {
    let verb = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let boards: Vec<_> = word[verb.len()..].bytes().map(|digit| usize::from(digit - b'0')).collect();

    match verb {
        "restore" => owner.replace_cards(&boards, Console::Terminal),
        "script" => owner.replace_cards(&boards, Console::Script),
        "rehearse" => owner.rehearse(),
        "isolated" => owner.rehearse_in_isolation(),
        "passphrase" => owner.change_passphrase(),
        "write" => owner.site.until_served(),
        "settle" => owner.settle(),
        _ => boards.into_iter().for_each(|board| befall(owner, verb, board)),
    }
}

fn befall(owner: &mut Owner, verb: &str, board: usize) {
    match verb {
        "die" => owner.site.lose_card(board),
        "off" => owner.site.switch(board, Power::Off),
        "away" => owner.site.switch(board, Power::Away),
        "on" | "back" => owner.site.switch(board, Power::On),
        "address" => owner.site.readdress(board),
        "name" => owner.site.rename(board),
        "remove" => owner.remove_member_of(board),
        _ => panic!("{verb} is no word of a life"),
    }
}

fn live_all(lives: Vec<String>) {
    crate::parallel::live_all("BRAMBLE_CARDS", lives, live);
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
        "init3 away12 die0 address0 restore0 back12 settle",
        "init3 away20 die1 address1 name1 script1 back20 settle address0 settle die1 remove1 restore1 settle",
        "init2+witness away1 die0 address0 restore0 back1 settle die01 name0 address1 restore01 settle",
        "init3 address1 settle off12 die0 address0 restore0 settle",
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
