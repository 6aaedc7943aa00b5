//! Tries the URLs that members advertise to their clients.
use bramble_health::MemberFacts;
use futures_util::future::join_all;

use super::fact::Facts;
use crate::client::{Cause, Connection};

pub(super) struct TriedUrl {
    url: String,
    failure: Option<Cause>,
    /// Whether the URL means another place on each machine.
    is_local: bool,
    lacks_credentials: bool,
}

/// Skips a member that has sent no report, because another finding covers that.
pub(super) async fn try_client_urls(member: &MemberFacts, connection: &Connection) -> Vec<TriedUrl> {
    let tried = member.client_urls.iter().filter(|_| member.report.is_some()).map(async |url| TriedUrl {
        url: url.clone(),
        failure: connection.probe(url).await,
        is_local: url.starts_with("unix")
            || ["//localhost:", "//127.", "//[::1]", "//0.0.0.0"].iter().any(|host| url.contains(host)),
        lacks_credentials: url.starts_with("https") && connection.cacert.is_none(),
    });
    join_all(tried).await
}

impl TriedUrl {
    pub(super) fn report(self, facts: &mut Facts<'_>) {
        const CHECK: &str = "client URL";
        let Some(cause) = self.failure else { return facts.ok(CHECK, format!("{} answers", self.url)) };

        let value = format!("{}: {cause}", self.url);
        if self.is_local {
            facts.unknown(CHECK, value, "try it on that member's machine");
        } else if self.lacks_credentials {
            facts.unknown(CHECK, value, "try it with --cacert, --cert and --key");
        } else {
            facts.look(
                CHECK,
                value,
                "Clients on this machine cannot use it. Check that member's --advertise-client-urls and \
                 certificate.",
            );
        }
    }
}
