//! Splits, builds and quotes repository URLs.

/// The URL option that selects one backup history when a directory holds several.
const HISTORY: &str = "history=";

/// A URL with its options.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackupUrl<'a>(pub(super) &'a str);

impl<'a> BackupUrl<'a> {
    /// Returns the URL without its options.
    pub(super) fn place(self) -> &'a str {
        self.0.split('?').next().unwrap_or_default().trim_end_matches('/')
    }

    fn options(self) -> impl Iterator<Item = &'a str> {
        self.0.split_once('?').into_iter().flat_map(|(_, options)| options.split('&'))
    }

    /// Returns the value of the URL's `history` option.
    pub(super) fn history(self) -> Option<&'a str> {
        self.options().find_map(|option| option.strip_prefix(HISTORY))
    }

    /// Returns the URL quoted for a shell.
    pub(super) fn quoted(self) -> String {
        bramble_setup::layout::quoted(self.0)
    }

    /// Returns the full URL of a directory, optionally selecting one backup history in it.
    pub(super) fn at(self, folder: &str, history: Option<&str>) -> String {
        let others = self.options().filter(|option| !option.starts_with(HISTORY)).map(str::to_owned);
        let options: Vec<_> = others.chain(history.map(|name| format!("{HISTORY}{name}"))).collect();
        let place = format!("{}/{folder}", self.place());
        format!("{}?{}", place.trim_end_matches('/'), options.join("&")).trim_end_matches('?').to_owned()
    }
}
