//! The functions of a request lie together in the server of `cargo run --release`.
use bramble_tests::{child, tools};

/// Less than this is left if the patterns have become useless, for example because the compiler names symbols differently.
const HOT_BYTES_MIN: u64 = 1 << 20;
/// More than this is selected if the patterns have become too general.
const HOT_BYTES_MAX: u64 = 4 << 20;

#[test]
fn the_patterns_still_select_the_functions_of_a_request() {
    let listed = child::command("size").arg("-A").arg(tools::bramble_as_shipped()).output();
    let sections =
        String::from_utf8(listed.expect("binutils come with the C++ compiler").stdout).expect("text");

    let row = sections.lines().find_map(|line| line.strip_prefix(".text.requests"));
    let size = row.and_then(|row| row.split_whitespace().next()?.parse::<u64>().ok());
    assert!(
        size.is_some_and(|size| (HOT_BYTES_MIN..HOT_BYTES_MAX).contains(&size)),
        "build with rustup's toolchain and its linker, or else run `.ci/hot-functions target/release/bramble`\n{sections}"
    );
}
