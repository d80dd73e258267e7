//! The certificates and credentials of client commands.

use std::path::{Path, PathBuf};

use clap::Args;
use duramen_client::{ClientError, Credentials, Pem, TlsOptions};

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

/// Where a password or a token is.
enum Source {
    File(PathBuf),
    Value(String),
}

impl LoginArgs {
    /// Adds the environment's variables to the flags, and reads the files. A flag for one kind of
    /// identity overrides the variables of the other kinds.
    pub fn load(self, variable: impl Fn(&str) -> Option<String>) -> Result<Login, CliError> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let path = |flag: Option<PathBuf>, name: &str| flag.or(variable(name).map(PathBuf::from));
        let source = |flag: Option<PathBuf>, name: &str| {
            let value = variable(name).filter(|_| flag.is_none()).map(Source::Value);
            value.or(path(flag, &format!("{name}_FILE")).map(Source::File))
        };
        let by_password = self.user.is_some() || self.password_file.is_some();
        let by_token = self.token_file.is_some();
        let by_any = !by_password && !by_token && self.tls_cert.is_none();
        let credentials = credentials(
            self.user.or(variable("DURAMEN_USER")).filter(|_| by_password || by_any),
            source(self.password_file, "DURAMEN_PASSWORD").filter(|_| by_password || by_any),
            source(self.token_file, "DURAMEN_TOKEN").filter(|_| by_token || by_any),
        )?;
        let chain = path(self.tls_cert, "DURAMEN_TLS_CERT");
        let identity = match (chain, path(self.tls_key, "DURAMEN_TLS_KEY")) {
            (Some(chain), Some(key)) => Some((pem(&chain)?, pem(&key)?)),
            (None, None) => None,
            _ => return usage("use --tls-cert and --tls-key together"),
        };
        let ca = path(self.tls_ca, "DURAMEN_TLS_CA").as_deref().map(pem).transpose()?;
        let is_requested = match variable("DURAMEN_TLS").as_deref() {
            None | Some("false" | "0") => self.tls,
            Some("true" | "1") => true,
            Some(_) => return usage("DURAMEN_TLS must be true or false"),
        };
        let is_on = is_requested || ca.is_some() || identity.is_some() || credentials.is_some();
        Ok(Login { tls: is_on.then_some(TlsOptions { ca, identity }), credentials })
    }
}

fn credentials(
    user: Option<String>,
    password: Option<Source>,
    token: Option<Source>,
) -> Result<Option<Credentials>, CliError> {
    match (user, password, token) {
        (None, None, None) => Ok(None),
        (None, None, Some(token)) => token.load(Credentials::token).map(Some),
        (Some(user), Some(password), None) => {
            password.load(move |password| Credentials::password(&user, password)).map(Some)
        }
        (Some(_), None, None) => usage("--user needs --password-file or DURAMEN_PASSWORD"),
        (None, Some(_), None) => usage("a password needs --user or DURAMEN_USER"),
        (.., Some(_)) => usage("use a user with a password, or a token; check also DURAMEN_*"),
    }
}

impl Source {
    fn load(
        self,
        parse: impl Fn(&str) -> Result<Credentials, ClientError> + Send + Sync + 'static,
    ) -> Result<Credentials, CliError> {
        match self {
            Self::Value(value) => Ok(parse(&value)?),
            Self::File(path) => secret_file::follow(path, parse).map(Credentials::provider),
        }
    }
}

fn pem(path: &Path) -> Result<Pem, CliError> {
    secret_file::follow(path.to_owned(), |text| Ok(format!("{text}\n").into())).map(Pem::provider)
}

fn usage<T>(text: &str) -> Result<T, CliError> {
    Err(CliError::Usage(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(args: LoginArgs, variables: &[(&str, &str)]) -> Result<Login, CliError> {
        args.load(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
    }

    #[test]
    fn credentials_imply_tls() {
        for (token, is_on) in [("", false), ("key", true)] {
            let variables = [("DURAMEN_TOKEN", token), ("DURAMEN_TLS", "false")];
            let login = load(LoginArgs::default(), &variables).unwrap();
            assert_eq!((login.tls.is_some(), login.credentials.is_some()), (is_on, is_on));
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
