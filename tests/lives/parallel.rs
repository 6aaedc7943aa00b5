//! Runs many lives, several at a time.
use std::sync::Mutex;

/// Lives wait for timeouts most of the time.
const LIVES_AT_ONCE: usize = 8;

/// A life holds one of these. The tests of this program share them, because more lives would only miss their deadlines.
static PLACES: [Mutex<()>; LIVES_AT_ONCE] = [const { Mutex::new(()) }; LIVES_AT_ONCE];

/// Runs each life in a thread of its own. Fails at the end, with the value of `variable` that repeats the failures.
pub fn live_all(variable: &str, lives: Vec<String>, live: fn(&str)) {
    let count = lives.len();
    let queue = Mutex::new(lives);
    let next = || queue.lock().expect("no panic").pop();
    let fails = |life: &String| {
        let thread = std::thread::Builder::new().name(life.clone());
        std::thread::scope(|scope| {
            thread.spawn_scoped(scope, || live(life)).expect("a thread").join().is_err()
        })
    };

    let failed: Vec<String> = std::thread::scope(|scope| {
        let work = |place: &Mutex<()>| {
            let _taken = place.lock().expect("no panic");
            std::iter::from_fn(next).filter(fails).collect::<Vec<_>>()
        };
        let workers: Vec<_> = PLACES.iter().map(|place| scope.spawn(move || work(place))).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no panic")).collect()
    });
    assert!(
        failed.is_empty(),
        "{} of {count} lives failed: {variable}=\"{}\"",
        failed.len(),
        failed.join(",")
    );
}
