//! What the owner has to do once `connect` has configured k3s.
use super::config::{K3sConfig, K3sFlags};
use super::installation::K3sInstallation;
use super::{CONNECT, block};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerState {
    Missing,
    Stopped,
    Running,
}

pub(crate) struct NextSteps<'a> {
    pub(crate) config: &'a K3sConfig,
    pub(crate) server: ServerState,
    /// Whether this k3s has yet to start on the member's data.
    pub(crate) is_new: bool,
    /// Whether `connect` has changed something that k3s reads at its start.
    pub(crate) is_changed: bool,
    pub(crate) has_token: bool,
    /// Whether a k3s has used the store.
    pub(crate) has_data: bool,
    pub(crate) has_peers: bool,
    /// The k3s that has last started on the data.
    pub(crate) recorded: Option<K3sInstallation>,
    pub(crate) installed: K3sInstallation,
}

impl NextSteps<'_> {
    pub(crate) fn notes(&self) -> Vec<String> {
        if self.server == ServerState::Missing {
            return self.for_first_installation();
        }
        if self.has_data && !self.has_token {
            return vec![without_token()];
        }

        let mut notes = Vec::new();
        if self.is_new
            && self.has_data
            && let Some(recorded) = &self.recorded
        {
            if recorded.agrees_with(&self.installed) {
                notes.extend(self.left_out(recorded, &self.config.owners_settings()));
            } else {
                notes.push(
                    "The k3s on this board differs in its version or its cluster-wide settings from the one that last used the data.".to_owned(),
                );
                notes.extend(self.as_it_was(recorded));
            }
        }

        if self.server == ServerState::Stopped {
            notes.push("Start k3s: sudo systemctl start k3s".to_owned());
        } else if self.is_changed {
            notes.push("k3s reads its settings when it starts: sudo systemctl restart k3s".to_owned());
        }

        if self.has_peers && !self.is_new {
            notes.extend(self.for_further_board());
        }
        notes
    }

    fn for_first_installation(&self) -> Vec<String> {
        match &self.recorded {
            Some(recorded) if self.has_token => self.as_it_was(recorded),
            None if self.has_token && self.has_data => vec![format!(
                "k3s has its token, but this board has no record of its version, its settings and its agent token. Install \
                 it with the command that `{CONNECT}` prints on another server, or add them to this one:{}",
                block(&[K3sInstallation::default().command(&[], &K3sFlags::new())])
            )],
            _ if self.has_data => vec![without_token()],
            _ => vec!["Install k3s now, with the same K3S_TOKEN on every server.".to_owned()],
        }
    }

    /// The installer replaces the unit and its variables (`create_service_file`, `create_env_file`), so only the files count.
    fn as_it_was(&self, recorded: &K3sInstallation) -> Vec<String> {
        let in_files = &self.config.in_owners_files;
        let command = block(&[recorded.command(&[], in_files)]);

        match self.left_out(recorded, in_files) {
            Some(left_out) => vec![
                left_out,
                format!("k3s has its token. When those settings are in place, install k3s:{command}"),
            ],
            None => vec![format!("k3s has its token. Install k3s as it was:{command}")],
        }
    }

    /// Returns the note on the settings that the command lacks. They belong in k3s's configuration file, because
    /// `connect` must know `data-dir` to put the token back.
    fn left_out(&self, recorded: &K3sInstallation, present: &K3sFlags) -> Option<String> {
        let advice = format!(
            "Put those that this board needs into {}, and run `{CONNECT}` again before k3s starts",
            self.config.main_file.display()
        );
        if recorded.other_settings.is_none() {
            return Some(format!(
                "An earlier release of Bramble recorded how k3s was installed, so the record lacks settings such as agent-token, data-dir and \
                 tls-san. {advice}."
            ));
        }

        let lines = recorded.left_out(present);
        (!lines.is_empty()).then(|| format!("k3s also had these settings. {advice}:{}", block(&lines)))
    }

    fn for_further_board(&self) -> Vec<String> {
        let mut variables = vec!["K3S_TOKEN=TOKEN"];
        let mut placeholders =
            format!("the content of this board's {} as TOKEN", self.config.token_file().display());
        if self.installed.agent_token.is_some() {
            variables.push("K3S_AGENT_TOKEN=AGENT_TOKEN");
            placeholders += ", and its setting agent-token as AGENT_TOKEN";
        }

        let none = K3sFlags::new();
        let command = block(&[self.installed.command(&variables, &none)]);
        let mut notes =
            vec![format!("On a further board, run `{CONNECT}` and then this, with {placeholders}:{command}")];

        let lines = self.installed.left_out(&none);
        if !lines.is_empty() {
            notes.push(format!(
                "That command leaves out these settings of this board. First put those that the other one needs into its \
                 config.yaml:{}",
                block(&lines)
            ));
        }
        notes
    }
}

fn without_token() -> String {
    format!(
        "k3s has data, but this board lacks its token. Install k3s with the command that `{CONNECT}` prints on another \
         server, or with your own copy of the token as K3S_TOKEN."
    )
}

#[cfg(test)]
mod tests {
    use super::ServerState::{Missing, Running, Stopped};
    use super::*;

    fn installation(version: &str, settings: &str) -> K3sInstallation {
        K3sInstallation::of(Some(version.into()), serde_json::from_str(settings).expect("JSON"), None)
    }

    #[test]
    fn k3s_is_started_only_as_its_data_needs_it() {
        let config = K3sConfig::default();
        let new_card = |server| NextSteps {
            config: &config,
            server,
            is_new: true,
            is_changed: true,
            has_token: true,
            has_data: true,
            has_peers: false,
            recorded: Some(installation("v1", "{}")),
            installed: installation("v1", "{}"),
        };
        let with = |settings| Some(installation("v1", settings));
        let newer = || installation("v2", "{}");
        let with_agents = K3sInstallation { agent_token: Some("plum".into()), ..newer() };

        let cases = [
            (new_card(Missing), "as it was", "also had"),
            (
                NextSteps { recorded: with(r#"{"data-dir": ["/d"]}"#), ..new_card(Missing) },
                "data-dir: /d",
                "as it was",
            ),
            (
                NextSteps { recorded: Some(K3sInstallation::default()), ..new_card(Missing) },
                "lacks settings",
                "as it was",
            ),
            (NextSteps { recorded: None, ..new_card(Missing) }, "no record", "as it was"),
            (NextSteps { has_token: false, ..new_card(Missing) }, "lacks its token", "curl"),
            (NextSteps { has_token: false, ..new_card(Stopped) }, "lacks its token", "start k3s"),
            (new_card(Stopped), "start k3s", "curl"),
            (NextSteps { installed: newer(), ..new_card(Stopped) }, "VERSION=v1", "v2"),
            (
                NextSteps { recorded: with(r#"{"disable": ["a"]}"#), ..new_card(Stopped) },
                "--disable=a",
                "also had",
            ),
            (
                NextSteps { recorded: with(r#"{"tls-san": ["a"]}"#), ..new_card(Stopped) },
                "tls-san: a",
                "curl",
            ),
            (NextSteps { installed: newer(), is_new: false, ..new_card(Stopped) }, "start k3s", "curl"),
            (
                NextSteps { installed: with_agents, is_new: false, has_peers: true, ..new_card(Running) },
                "VERSION=v2 K3S_TOKEN=TOKEN K3S_AGENT_TOKEN=AGENT_TOKEN",
                "plum",
            ),
        ];

        for (next, present, absent) in cases {
            let text = next.notes().concat();
            assert!(text.contains(present) && !text.contains(absent), "{present}: {text}");
        }
    }
}
