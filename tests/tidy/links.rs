//! Links of the manual: each leads to a file that is there, and to a heading that it has.
use std::collections::HashMap;
use std::path::{Component, Path, PathBuf};

use bramble_tests::tools::workspace;

use crate::tree::Source;

/// Links of this page that lead nowhere.
pub fn broken(source: &Source) -> Vec<String> {
    if !source.path.ends_with(".md") {
        return Vec::new();
    }
    let found = prose(&source.text).flat_map(links).filter(|link| !link.contains("://"));
    found.filter_map(|link| Some(format!("{}: {link}: {}", source.path, trouble(source, link)?))).collect()
}

fn trouble(source: &Source, link: &str) -> Option<&'static str> {
    let (path, heading) = link.split_once('#').map_or((link, None), |(path, heading)| (path, Some(heading)));
    let beside = Path::new(&source.path).parent().expect("a file has a folder");
    let target = workspace().join(plain(&beside.join(path)));
    if !path.is_empty() && !target.exists() {
        return Some("there is no such file");
    }

    let heading = heading?;
    let text = match path {
        "" => source.text.clone(),
        _ => std::fs::read_to_string(target).unwrap_or_default(),
    };
    (!anchors(&text).iter().any(|anchor| anchor == heading)).then_some("there is no such heading")
}

/// Without `..`, so that a link cannot pass through a folder that is not there.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => {
                plain.pop();
            }
            part => plain.push(part),
        }
    }
    plain
}

/// The lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// What stands between the parentheses of `[text](target)`.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0))
}

/// The names that a page's headings have in links, as GitHub makes them.
fn anchors(text: &str) -> Vec<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let mut times: HashMap<String, usize> = HashMap::new();
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let name = words.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "");
        let earlier = times.entry(name.clone()).or_default();
        *earlier += 1;
        if *earlier == 1 { name } else { format!("{name}-{}", *earlier - 1) }
    };
    headings.map(anchor).collect()
}
