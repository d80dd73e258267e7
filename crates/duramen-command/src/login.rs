//! The certificates and credentials of client commands.

use std::path::PathBuf;

use clap::Args;
use duramen_client::{Credentials, LoginError, LoginOptions, LoginSecret, TlsOptions};

use crate::error::CliError;
use crate::secret_file;

/// The variables that identify a user. Child processes do not inherit them.
pub const IDENTITY_ENVIRONMENT: [&str; 7] = [
    "DURAMEN_TLS_CERT",
    "DURAMEN_TLS_KEY",
    "DURAMEN_USER",
    "DURAMEN_PASSWORD",
    "DURAMEN_PASSWORD_FILE",
    "DURAMEN_TOKEN",
    "DURAMEN_TOKEN_FILE",
];

/// Options for connecting to a secured cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Connecting to a secured cluster")]
pub struct LoginArgs {
    /// Use TLS; each of the following options implies it [env: DURAMEN_TLS]
    #[arg(long, global = true)]
    pub tls: bool,
    /// Trust these CAs instead of the system's [env: DURAMEN_TLS_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate [env: DURAMEN_TLS_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Key of the client certificate [env: DURAMEN_TLS_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Log in as this user, with a password [env: DURAMEN_USER]
    #[arg(long, global = true, value_name = "NAME")]
    pub user: Option<String>,
    /// File with the password [env: DURAMEN_PASSWORD_FILE, or the value in DURAMEN_PASSWORD]
    #[arg(long, global = true, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// File with an API key or a token [env: DURAMEN_TOKEN_FILE, or the value in DURAMEN_TOKEN]
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

/// How a command connects. The default is plaintext without an identity.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// The certificates, if the connection is encrypted.
    pub tls: Option<TlsOptions>,
    /// Present only with `tls`.
    pub credentials: Option<Credentials>,
}

impl LoginArgs {
    /// Adds the environment's variables to the flags, and reads the files.
    pub fn load(self, variable: impl Fn(&str) -> Option<String>) -> Result<Login, CliError> {
        let mut options = LoginOptions::default();
        options.tls = self.tls.then_some(true);
        options.tls_ca = self.tls_ca;
        options.tls_cert = self.tls_cert;
        options.tls_key = self.tls_key;
        options.user = self.user;
        options.password = self.password_file.map(LoginSecret::File);
        options.token = self.token_file.map(LoginSecret::File);
        let options = options.or_variables(variable).map_err(explain)?;
        let (tls, credentials) = options.load_with(secret_file::contents).map_err(explain)?;
        Ok(Login { tls, credentials })
    }
}

/// Converts an error into one that names the flags.
fn explain(error: LoginError) -> CliError {
    let usage = |text: &str| CliError::Usage(text.to_owned());
    match error {
        LoginError::NoPassword => usage("--user needs --password-file or DURAMEN_PASSWORD"),
        LoginError::NoUser => usage("a password needs --user or DURAMEN_USER"),
        LoginError::IncompleteCertificate => usage("use --tls-cert and --tls-key together"),
        LoginError::File { path, source } => CliError::file("read", path)(source),
        LoginError::Credentials(error) => error.into(),
        error => usage(&error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(args: LoginArgs, variables: &[(&str, &str)]) -> Result<Login, CliError> {
        args.load(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
    }

    #[tokio::test(start_paused = true)]
    async fn changed_file_is_read_again_unless_it_is_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, " old \r\n").unwrap();
        let mut options = LoginOptions::default();
        options.user = Some("a".into());
        options.password = Some(LoginSecret::File(file.path().to_owned()));
        let credentials = options.load().unwrap().1.unwrap();
        for (written, expected) in [("", " old "), ("new\n", "new")] {
            std::fs::write(&file, written).unwrap();
            tokio::time::advance(std::time::Duration::from_secs(1)).await;
            assert_eq!(
                credentials.header(),
                Credentials::password("a", expected).unwrap().header()
            );
        }
    }

    #[test]
    fn flags_choose_the_kind_of_identity() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "file\n").unwrap();
        let (path, none) = (|| Some(file.path().to_owned()), LoginArgs::default);
        let all = [("DURAMEN_USER", "a"), ("DURAMEN_PASSWORD", "p"), ("DURAMEN_TOKEN", "t")];
        let header = |args| load(args, &all).unwrap().credentials.map(|it| it.header());
        assert_eq!(header(LoginArgs { user: Some("b".into()), ..none() }).unwrap(), "Basic Yjpw");
        assert_eq!(header(LoginArgs { token_file: path(), ..none() }).unwrap(), "Bearer file");
        assert_eq!(header(LoginArgs { tls_cert: path(), tls_key: path(), ..none() }), None);
        for unclear in [&all[..], &all[..1], &all[1..2], &[("DURAMEN_TLS_KEY", "k")]] {
            assert!(matches!(load(none(), unclear), Err(CliError::Usage(_))), "{unclear:?}");
        }
    }
}
