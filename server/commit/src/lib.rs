//! The git commit that the programs print with `--version`.
//!
//! This is a macro because a build script would make cargo recompile a package's library, and all that depends on it,
//! after every commit. With the macro, only the programs' `main` crates are recompiled.
use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to the abbreviated commit id as an `Option<&'static str>`: `None` unless the sources are a git checkout.
#[proc_macro]
pub fn id(_: TokenStream) -> TokenStream {
    recompiled_after_commits(
        &commit().map_or("None::<&str>".to_owned(), |commit| format!("Some({commit:?})")),
    )
}

/// Expands to the version as a `&'static str`, with a second line for the commit if that is known.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let second_line = commit().map(|commit| format!("\nGit SHA: {commit}")).unwrap_or_default();
    let text = env!("CARGO_PKG_VERSION").to_owned() + &second_line;
    recompiled_after_commits(&format!("{text:?}"))
}

fn commit() -> Option<String> {
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn recompiled_after_commits(value: &str) -> TokenStream {
    // Cargo recompiles a crate when an included file changes, and git appends to this one whenever HEAD moves.
    let reflog = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"]);
    let reflog = reflog.filter(|path| Path::new(path).is_file());
    let dependency =
        reflog.map(|path| format!("const _: &[u8] = include_bytes!({path:?});")).unwrap_or_default();

    format!("{{ {dependency} {value} }}").parse().expect("an expression")
}

/// Runs git in Bramble's own repository, and never in one that only contains a copy of the sources.
fn git(arguments: &[&str]) -> Option<String> {
    let package = std::env::var_os("CARGO_MANIFEST_DIR")?;
    let root = Path::new(&package).ancestors().find(|folder| folder.join("server/commit").is_dir())?;
    let output = Command::new("git").arg("--git-dir").arg(root.join(".git")).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
