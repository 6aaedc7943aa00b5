//! Compares samples in the manual of `bramblectl` with what it prints.
use std::path::{Path, PathBuf};

/// Checks that the manual has exactly this sample between its marks; with `UPDATE_README`, writes it there.
pub fn in_the_manual(name: &str, sample: &str) {
    // The manual shows only exit codes other than 0.
    let sample = sample.replace("$ echo $?\n0\n", "");
    let begin = format!("<!-- {name}: begin -->\n");
    let end = format!("<!-- {name}: end -->");
    let (path, page) = page_with(&begin);
    let (head, rest) = page.split_once(&begin).expect("it has the mark");
    let (there, tail) = rest.split_once(&end).expect("the end mark");

    if std::env::var_os("UPDATE_README").is_some() {
        std::fs::write(path, format!("{head}{begin}{sample}{end}{tail}")).expect("written");
    } else {
        assert!(
            there == sample,
            "run UPDATE_README=1 cargo test --profile long --workspace --test tool_output --test clients manual\n{sample}"
        );
    }
}

/// Returns the page with this mark: the README of `tools`, a page in its `docs`, or the file of further samples.
fn page_with(mark: &str) -> (PathBuf, String) {
    // Packages at different depths include this file.
    let mut candidates = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|dir| dir.join("tools"));
    let tools = candidates.find(|dir| dir.is_dir()).expect("the workspace has the tools");
    let beside = std::fs::read_dir(tools.join("docs"))
        .expect("tools/docs")
        .map(|entry| entry.expect("an entry").path());
    let pages = [tools.join("README.md"), tools.join("tests/expected-output.txt")].into_iter().chain(beside);
    let mut texts = pages.map(|path| (path.clone(), std::fs::read_to_string(path).expect("a page")));
    texts.find(|(_, text)| text.contains(mark)).unwrap_or_else(|| panic!("no page has {mark}"))
}
