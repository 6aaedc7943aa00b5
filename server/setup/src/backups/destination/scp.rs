//! `[USER@]HOST:PATH`, as scp and rsync write a path on another machine.

pub(super) struct ScpAddress<'a> {
    /// `HOST` or `USER@HOST`.
    pub(super) login: &'a str,
    path: &'a str,
}

impl<'a> ScpAddress<'a> {
    /// As for scp, a slash before the first colon makes a path local. So does a time or a port in a file's name, as in
    /// `etcd-03:00.db`.
    pub(super) fn parse(text: &'a str) -> Option<ScpAddress<'a>> {
        // An IPv6 address has colons of its own.
        let colon = text.find("]:").map(|bracket| bracket + 1).or_else(|| text.find(':'))?;
        let address = ScpAddress { login: &text[..colon], path: &text[colon + 1..] };

        let is_login =
            address.login.chars().all(|letter| letter.is_alphanumeric() || ".-_@[:]".contains(letter));
        let has_password = address.login.split('[').next().is_some_and(|start| start.contains(':'));
        (is_login && !has_password && !address.login.is_empty() && !address.is_file_name()).then_some(address)
    }

    fn is_file_name(&self) -> bool {
        let has_number = self.path.starts_with(|letter: char| letter.is_ascii_digit());
        let Some((_, host)) = self.login.rsplit_once('@') else { return has_number };

        let ends_with_hour = host.bytes().rev().take_while(u8::is_ascii_digit).count() == 2;
        has_number && ends_with_hour && host.parse::<std::net::Ipv4Addr>().is_err()
    }

    pub(super) fn has_user(&self) -> bool {
        self.login.contains('@')
    }

    /// Returns `None` for a path below the home directory, which only the server knows.
    pub(super) fn url(&self) -> Option<String> {
        let ScpAddress { login, path } = self;
        (path.is_empty() || path.starts_with('/')).then(|| format!("sftp://{login}{path}"))
    }
}
