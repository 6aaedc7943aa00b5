//! Clusters go through what operators do to them, and must lose nothing: every serving member has all
//! acknowledged writes, no member with data ends by itself, a term has one leader, and after each step
//! everything works within a minute.
//!
//! A test is a line of words, with digits for machines:
//!
//! ```text
//!   begin1 begin123   a new cluster of these          down1 up1 kill1   stopped, started, killed and restarted
//!   add2 join2        `member add`; by invitation     copy1 back1       the disk is copied; the copy is put back
//!   remove1 obey1     removed, and added again        wipe1 renew1      an empty disk, with the old flags or new ones
//!   move1 name1       another address; another name   restore12 half12  a snapshot on all disks; on the first only
//!   load              7 MB are written                recover1          all other disks are lost for ever
//!   apart12           another snapshot on each disk   over12            a snapshot on all, over the first one's data
//!   snap1             the disk is copied, as by a snapshot of a volume, and the member runs on
//! ```
//! After the word `https` members use certificates that they create themselves.
//! `BRAMBLE_LIFE="begin1 add2 wipe1" cargo test --profile long --workspace --test lives` runs another one.
mod combinations;
mod machine;
mod new_cards;
mod parallel;
mod world;

use std::time::Instant;

use bramble_tests::rng::Rng;
use bramble_tests::tools::skip;

use crate::world::World;

/// Number of random steps.
const STEPS: usize = 8;

async fn live(life: &str) {
    let (scheme, words) = life.strip_prefix("https ").map_or(("http", life), |words| ("https", words));
    let mut world = World::new(scheme);
    for word in words.split_whitespace() {
        step(&mut world, word).await;
    }
}

async fn step(world: &mut World, word: &str) {
    let begun = Instant::now();
    let verb = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let these: Vec<_> = word[verb.len()..].bytes().map(|digit| usize::from(digit - b'0')).collect();
    println!("{word}");
    world.step(verb, if these.is_empty() { &[0] } else { &these }).await;
    let outcome = world.settle().await;
    println!("{word}, after {:?}: {outcome}", begun.elapsed());
}

/// Its flags name no other member, like those of kubeadm's first member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_of_two_loses_its_card() {
    live("begin1 add2 wipe1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_of_three_loses_its_card() {
    live("begin1 add2 add3 wipe1").await;
}

/// The log goes back to the time when the member was alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_meets_its_earlier_life_in_the_log() {
    live("begin1 load load add2 add3 renew1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_is_put_back() {
    live("begin123 copy1 back1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_lone_member_is_put_back() {
    live("begin1 copy1 add2 add3 back1").await;
}

/// The other member has no leader then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_the_first_of_two_is_put_back() {
    live("begin1 copy1 add2 back1").await;
}

/// The others know no later start of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_lone_member_that_ran_on_is_put_back() {
    live("begin1 snap1 add2 add3 back1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_from_before_a_restore_is_put_back() {
    live("begin123 copy1 restore123 back1").await;
}

/// The copy needs nobody else to lead, and the restored cluster has another id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_lone_member_from_before_a_restore_is_put_back() {
    live("begin1 copy1 add2 restore2 add1 add3 back1").await;
}

/// The founders must record together which incarnation they replace, also if only one of them has the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_from_before_a_restore_over_one_data_directory_is_put_back() {
    live("begin123 copy2 over123 back2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_recovered_member_is_put_back() {
    live("begin1 recover1 copy1 add2 add3 back1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_replaces_recovered_data() {
    live("begin1 recover1 over1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_has_a_snapshot() {
    live("begin123 half123").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_have_a_snapshot() {
    live("begin123 restore123").await;
}

/// The restore raises the revisions beyond those of the store that it replaces, so they differ between the machines.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_replaces_the_data_of_one_and_fills_the_empty_disks_of_two() {
    live("begin123 over123").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_has_another_snapshot() {
    live("begin123 apart123").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_come_back_to_a_recovered_one() {
    live("begin123 recover1 up2 up3").await;
}

/// It follows the instructions that it prints when it ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_is_added_again() {
    live("begin1 add2 add3 remove1 obey1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_member_loses_its_card() {
    live("begin123 move1 wipe1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_member_loses_its_card() {
    live("begin1 add2 add3 name2 wipe2").await;
}

/// The member starts with its old invitation, whose address no longer exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invited_member_loses_its_card_after_the_one_that_invited_it_has_moved() {
    live("begin1 join2 join3 move1 wipe2").await;
}

/// The member also loses the certificates. Its log tells how to get new ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_of_three_that_speak_tls_loses_its_card() {
    live("https begin1 join2 join3 wipe1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_is_asked_for() {
    match std::env::var("BRAMBLE_LIFE") {
        Ok(life) => live(&life).await,
        Err(_) => skip("BRAMBLE_LIFE is not set", "set BRAMBLE_LIFE=\"begin1 add2 wipe1\""),
    }
}

/// `BRAMBLE_LIVES=3` runs three random tests, beginning with the seed `BRAMBLE_SEED`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_chance_brings() {
    let Some(lives) = Rng::number("BRAMBLE_LIVES") else {
        return skip("BRAMBLE_LIVES is not set", "set BRAMBLE_LIVES=3");
    };
    let first = Rng::first_seed();
    for seed in first..first + lives {
        let mut world = World::new("http");
        let mut rng = Rng::from_seed(seed);
        println!("BRAMBLE_SEED={seed}");
        for _ in 0..STEPS {
            let word = world.draw(&mut rng);
            step(&mut world, &word).await;
        }
    }
}
