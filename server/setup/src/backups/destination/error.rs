//! Why a destination is refused. No message repeats the text, which may hold a secret.
use crate::backups::backup_url::LOGIN_ADVICE;

const FORMS: &str = "s3://BUCKET/PATH, gs://BUCKET/PATH, azblob://CONTAINER/PATH, webdavs://HOST/PATH, \
                     sftp://HOST/PATH, file:///PATH";

/// What is wrong with a destination, and how to write it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum DestinationError {
    #[error("this is a list, but backups go to one destination: name only one")]
    Several,
    #[error("a password in a URL is visible in logs and process lists; {}", LOGIN_ADVICE)]
    Password,

    #[error("this is not a URL; use one of {}", FORMS)]
    NotUrl,
    #[error("this is a URL, not a local path")]
    NotPath,
    #[error("this is not a URL: write {url}")]
    Misspelt { url: String },
    #[error(
        "this is neither a URL nor a local path. For SFTP, write sftp://{login}/PATH with the absolute path on the \
         server; `ssh {login} pwd` prints that of the home directory. Begin a local path with / or ./"
    )]
    RelativeOnServer { login: String },
    #[error("a share must be mounted first; then name its directory, as in file:///mnt/nas")]
    Share,
    #[error("unknown scheme {scheme}://; use one of {}", FORMS)]
    UnknownScheme { scheme: String },

    #[error("the URL has no bucket or host")]
    NoHost,
    #[error("the URL's bucket or host may have only letters, digits, dots, hyphens and underscores")]
    Host,
    #[error("the URL's port must be a number, and a slash begins the path: write {scheme}://{login}/PATH")]
    Port { scheme: &'static str, login: String },
    #[error(
        "a bucket has no port. For a server of your own, write {scheme}://BUCKET/PATH?endpoint=https://{server}"
    )]
    BucketWithPort { scheme: &'static str, server: String },
    #[error("a bucket has no user, because its login comes from variables: write {scheme}://BUCKET/PATH")]
    BucketWithUser { scheme: &'static str },

    #[error("specify an absolute path, with three slashes: file:///PATH")]
    RelativeFile,
    #[error("a URL does not expand ~: write the absolute path")]
    Tilde,
    #[error("what follows # in a URL would be ignored: remove it, or write %23 for a # in a name")]
    Fragment,
    #[error("the URL has a control character or a backslash: remove it, or encode it, as in %5C")]
    Character,

    #[error("the first option follows ?, and each further one &, as in ?endpoint=https://HOST&region=REGION")]
    OptionSeparator,
    #[error("{scheme}:// has no option {name}; its options are {}", .valid.join(", "))]
    UnknownOption { scheme: &'static str, name: String, valid: &'static [&'static str] },
    #[error("an option of the URL has no value: write NAME=VALUE, or remove it")]
    OptionWithoutValue,
    #[error("the option {name} is in the URL twice: remove one")]
    RepeatedOption { name: String },
}
