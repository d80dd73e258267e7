//! The file of profiles. A profile holds the servers of a cluster and the credentials for it.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::CliError;
use crate::login::{IDENTITY_ENVIRONMENT, Login, LoginArgs};
use crate::private_file;

/// The name that selects no profile.
pub const NONE: &str = "none";

/// Returns a variable of the environment, unless it is empty.
pub fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Defaults for the variables of the same names. It has no `Debug`, because it may hold secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are the options of the same names")]
pub struct Profile {
    pub servers: Vec<String>,
    #[serde(default)]
    pub tls: bool,
    pub tls_ca: Option<String>,
    pub tls_cert: Option<String>,
    pub tls_key: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub password_file: Option<String>,
    pub token: Option<String>,
    pub token_file: Option<String>,
}

impl Profile {
    /// Loads the login from the flags, the environment and the profile, in this order. The
    /// profile's password belongs only to the profile's user.
    pub fn login(
        &self,
        flags: LoginArgs,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Login, CliError> {
        let mut profile = self.clone();
        if flags.user.is_some() && flags.user != self.user {
            (profile.password, profile.password_file) = (None, None);
        }
        flags.load(|name| profile.variable(name, &environment))
    }

    /// Returns a variable of the environment, or else the profile's value. An identity in the
    /// environment replaces the profile's, but a password alone belongs to the profile's user.
    pub fn variable(
        &self,
        name: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Option<String> {
        let mut given = IDENTITY_ENVIRONMENT.into_iter().filter(|it| environment(it).is_some());
        let own = match name {
            "DURAMEN_TLS" => &self.tls.then(|| "true".to_owned()),
            "DURAMEN_TLS_CA" => &self.tls_ca,
            "DURAMEN_USER" if given.clone().all(|it| it.contains("PASSWORD")) => &self.user,
            _ if given.next().is_some() => &None,
            "DURAMEN_TLS_CERT" => &self.tls_cert,
            "DURAMEN_TLS_KEY" => &self.tls_key,
            "DURAMEN_PASSWORD" => &self.password,
            "DURAMEN_PASSWORD_FILE" => &self.password_file,
            "DURAMEN_TOKEN" => &self.token,
            "DURAMEN_TOKEN_FILE" => &self.token_file,
            _ => &None,
        };
        environment(name).or_else(|| own.clone())
    }
}

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profiles {
    /// The profile that `duramen profile use` has selected.
    pub current: Option<String>,
    /// The profiles by name.
    #[serde(default)]
    pub profiles: BTreeMap<String, Profile>,
}

impl Profiles {
    /// Reads the file. A user without a file or a home directory has no profiles.
    pub fn load() -> Result<Self, CliError> {
        let found = path().and_then(|path| Some((path.metadata().ok()?, path)));
        let Some((metadata, path)) = found else { return Ok(Self::default()) };
        let read = if metadata.permissions().mode() & 0o077 == 0 {
            crate::input::file_text(&path).and_then(|text| Self::parse(&text))
        } else {
            Err(io::Error::other("other users have access to it; use chmod 600"))
        };
        read.map_err(CliError::file("use", path))
    }

    /// Parses the file. The error does not quote the text, which may be a secret.
    pub fn parse(text: &str) -> io::Result<Self> {
        toml::from_str(text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            io::Error::other(format!("line {line} is invalid; correct it or delete the file"))
        })
    }

    /// Replaces the file.
    pub fn save(&self) -> Result<(), CliError> {
        let path = path().ok_or_else(|| CliError::Usage("set HOME or XDG_CONFIG_HOME".into()))?;
        let text = toml::to_string(self).map_err(|error| CliError::Failed(error.to_string()))?;
        private_file::write(&path, &text)
    }

    /// Returns the name of the profile for commands without `--profile` and servers.
    pub fn selected(&self) -> Option<String> {
        environment("DURAMEN_PROFILE").or_else(|| self.current.clone()).filter(|name| name != NONE)
    }

    /// Returns a profile, or an error that names it.
    pub fn get(&self, name: &str) -> Result<&Profile, CliError> {
        self.profiles.get(name).ok_or_else(|| {
            CliError::Failed(format!("there is no profile {name:?}; see: duramen profile list"))
        })
    }
}

fn path() -> Option<PathBuf> {
    let home = || environment("HOME").map(|home| PathBuf::from(home).join(".config"));
    let dir = environment("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?;
    Some(dir.join("duramen/profiles.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_the_environment_which_overrides_the_profile() {
        let profile =
            Profile { user: Some("a".into()), password: Some("p".into()), ..Profile::default() };
        let header = |args: LoginArgs, given: &str| {
            let environment = |name: &str| (name == given).then(|| "e".to_owned());
            let login = profile.login(args, environment).ok()?;
            Some(login.credentials.unwrap().header())
        };
        let none = LoginArgs::default;
        assert_eq!(header(none(), "").unwrap(), "Basic YTpw");
        assert_eq!(header(none(), "DURAMEN_PASSWORD").unwrap(), "Basic YTpl");
        assert_eq!(header(none(), "DURAMEN_TOKEN").unwrap(), "Bearer e");
        assert_eq!(header(none(), "DURAMEN_USER"), None);
        let flag = LoginArgs { user: Some("b".into()), ..none() };
        assert_eq!(header(flag.clone(), ""), None);
        assert_eq!(header(flag, "DURAMEN_PASSWORD").unwrap(), "Basic Yjpl");
    }

    #[test]
    fn error_names_the_line_without_quoting_it() {
        let error = Profiles::parse("[profiles.a]\nservers = []\npassword = 987654\n").err();
        let text = error.unwrap().to_string();
        assert!(text.contains("line 3") && !text.contains("987654"), "{text}");
    }
}
