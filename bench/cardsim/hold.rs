//! `cardsim hold`: a card that obeys commands from standard input and is removed when the input ends.
use std::io::BufRead;
use std::process::ExitCode;

use bramble_bench::cardsim::{CUTS, Call, Card, CardError, CardOptions, Cut, Errno, Fault, Grain};

/// The help on these commands.
pub const HELP: &str = "commands, one per line:
  cut drop|keep|prefix|subset|old|tear [SEED]    cut the power; the mode decides which unflushed writes survive
  cut-at N drop|… [SEED]                         cut the power at the Nth write or flush from now
  on                                             restore the power and remount
  grain sector|page                              the smallest unit that a power cut keeps or loses
  fail read|write|flush eio|enospc|erofs N [for-ever]
                                                 fail the Nth such call from now (for-ever: and all later ones)
  well                                           stop injecting failures
  lie | honest                                   acknowledge flushes without flushing | flush normally
  unplug | plug                                  unmount and detach the card cleanly | attach and mount it
  flip BYTE BIT                                  flip a bit on the medium, preferably while unplugged
  counts                                         print the request counters";

/// A command from the input.
#[derive(Debug, PartialEq)]
enum HoldCommand {
    Cut(Cut, u64),
    CutAt(u64, Cut, u64),
    On,
    Grain(Grain),
    Fail(Option<Fault>),
    Lie(bool),
    Unplug,
    Plug,
    Flip(u64, u8),
    Counts,
}

fn number(word: &str) -> Option<u64> {
    word.parse().ok()
}

/// Parses the kind of a power cut and an optional seed.
fn cut(words: &[&str]) -> Option<(Cut, u64)> {
    let (name, seed) = match words {
        [name] => (name, 1),
        [name, seed] => (name, number(seed)?),
        _ => return None,
    };
    let cut = CUTS.into_iter().find(|cut| format!("{cut:?}").eq_ignore_ascii_case(name))?;
    Some((cut, seed))
}

/// Parses a number that counts from 1; returns it counted from 0.
fn nth(word: &str) -> Option<u64> {
    number(word)?.checked_sub(1)
}

fn fault(call: &str, errno: &str, count: &str, for_ever: bool) -> Option<Fault> {
    let call = match call {
        "read" => Call::Read,
        "write" => Call::Write,
        "flush" => Call::Flush,
        _ => return None,
    };
    let errno = match errno {
        "eio" => Errno::Eio,
        "enospc" => Errno::Enospc,
        "erofs" => Errno::Erofs,
        _ => return None,
    };
    Some(Fault { call, after: nth(count)?, errno, for_ever })
}

fn parse(line: &str) -> Option<HoldCommand> {
    let words: Vec<&str> = line.split_whitespace().collect();
    Some(match words.as_slice() {
        ["cut", rest @ ..] => cut(rest).map(|(cut, seed)| HoldCommand::Cut(cut, seed))?,
        ["cut-at", count, rest @ ..] => {
            let (cut, seed) = cut(rest)?;
            let after = nth(count)?;
            HoldCommand::CutAt(after, cut, seed)
        }
        ["on"] => HoldCommand::On,
        ["grain", "sector"] => HoldCommand::Grain(Grain::Sector),
        ["grain", "page"] => HoldCommand::Grain(Grain::Page),
        ["fail", call, errno, count] => HoldCommand::Fail(Some(fault(call, errno, count, false)?)),
        ["fail", call, errno, count, "for-ever"] => HoldCommand::Fail(Some(fault(call, errno, count, true)?)),
        ["well"] => HoldCommand::Fail(None),
        ["lie"] => HoldCommand::Lie(true),
        ["honest"] => HoldCommand::Lie(false),
        ["unplug"] => HoldCommand::Unplug,
        ["plug"] => HoldCommand::Plug,
        ["flip", byte, bit] => HoldCommand::Flip(number(byte)?, bit.parse().ok()?),
        ["counts"] => HoldCommand::Counts,
        _ => return None,
    })
}

fn follow(card: &mut Card, order: HoldCommand) -> Result<(), CardError> {
    match order {
        HoldCommand::Cut(cut, seed) => card.cut(cut, seed)?,
        HoldCommand::CutAt(after, cut, seed) => card.cut_at(after, cut, seed),
        HoldCommand::On => card.power_on()?,
        HoldCommand::Grain(grain) => card.set_grain(grain),
        HoldCommand::Fail(fault) => card.fail(fault),
        HoldCommand::Lie(lies) => card.lie(lies),
        HoldCommand::Unplug => card.unplug()?,
        HoldCommand::Plug => card.plug_in()?,
        HoldCommand::Flip(byte, bit) => card.flip(byte, bit)?,
        HoldCommand::Counts => println!("{:?}", card.counts()),
    }
    Ok(())
}

/// Makes the card, prints its mount point, and runs the commands.
pub fn hold(options: CardOptions) -> ExitCode {
    let mut card = match Card::make(options) {
        Ok(card) => card,
        Err(error) => {
            eprintln!("cannot create the card: {error}");
            return ExitCode::FAILURE;
        }
    };

    println!("{}", card.files().display());
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        match parse(&line) {
            None => eprintln!("unknown command: {line}\n{HELP}"),
            Some(order) => match follow(&mut card, order) {
                Ok(()) => println!("done"),
                Err(error) => println!("failed: {error}"),
            },
        }
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_orders() {
        assert_eq!(parse("cut old"), Some(HoldCommand::Cut(Cut::Old, 1)));
        assert_eq!(parse("cut-at 5 subset 7"), Some(HoldCommand::CutAt(4, Cut::Subset, 7)));
        let fault = Fault { call: Call::Flush, after: 0, errno: Errno::Eio, for_ever: true };
        assert_eq!(parse("fail flush eio 1 for-ever"), Some(HoldCommand::Fail(Some(fault))));
        assert_eq!(parse("flip 4096 3"), Some(HoldCommand::Flip(4096, 3)));
        for wrong in ["", "cut", "cut sideways", "cut-at 0 drop", "fail write eio", "flip 1 x", "on on"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
