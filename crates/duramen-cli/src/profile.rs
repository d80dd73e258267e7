//! `duramen profile`: saves the servers and credentials of clusters under names.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use duramen_command::confirm::{ConfirmArgs, confirm};
use duramen_command::connect::is_address;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::login::LoginArgs;
use duramen_command::profiles::{NONE, Profile, Profiles};
use duramen_command::{output, secret_file, table};
use duramen_report::shell::duramen;
use serde_json::{Value, json};

const CREATE: &str = "\
Examples:
  duramen profile create staging --servers a.test:7650,b.test:7650
  duramen profile create prod -b a.prod:7650 --tls-ca ca.pem --token-file admin.key
  pass show prod | duramen profile create prod -b a.prod:7650 --user anna --password-file -

A profile stores the paths of files, and a password or token that comes from stdin or a pipe.
Profiles are in ~/.config/duramen/profiles.toml, which only you can read.";

const USE: &str = "\
Examples:
  duramen profile use prod
  duramen profile use none

The profile applies to commands without --servers and DURAMEN_SERVERS. DURAMEN_PROFILE selects
another one for a shell, and --profile for a command.";

/// The commands for profiles.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the comments of flattened fields would replace the help")]
pub enum ProfileCommand {
    /// Save servers and credentials under a name
    #[command(after_help = CREATE)]
    Create(Box<CreateArgs>),
    /// Select the profile for later commands
    #[command(after_help = USE)]
    Use {
        /// The profile, or none
        name: String,
    },
    /// List the profiles
    #[command(after_help = "Example:\n  duramen profile list")]
    List,
    /// Show a profile without its secrets
    #[command(after_help = "Example:\n  duramen profile show prod")]
    Show {
        /// The profile; default: the selected one
        name: Option<String>,
    },
    /// Delete a profile
    #[command(after_help = "Example:\n  duramen profile delete staging")]
    Delete {
        /// The profile
        name: String,
        #[command(flatten)]
        ask: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the profile
    #[arg(value_parser = parse_name)]
    name: String,
    /// Addresses of some nodes
    #[arg(long, short = 'b', required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    #[arg(value_parser = parse_address)]
    servers: Vec<String>,
    /// Replace an existing profile of this name
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    login: LoginArgs,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    let is_valid = is_plain && !["", NONE].contains(&text);
    is_valid.then(|| text.to_owned()).ok_or("must consist of A-Z a-z 0-9 . _ - and not be \"none\"")
}

fn parse_address(text: &str) -> Result<String, &'static str> {
    is_address(text).then(|| text.to_owned()).ok_or("must be HOST:PORT")
}

/// Runs one of the commands.
pub(crate) fn run(command: ProfileCommand, context: &Context) -> Result<(), CliError> {
    let mut all = Profiles::load()?;
    let (value, text) = match command {
        ProfileCommand::List => return list(&all, context),
        ProfileCommand::Show { name } => return show(&all, name, context),
        ProfileCommand::Create(args) => {
            let CreateArgs { name, servers, replace, login } = *args;
            if !replace && all.profiles.contains_key(&name) {
                return Err(CliError::Failed(format!("profile {name} exists; add --replace")));
            }
            all.profiles.insert(name.clone(), build(servers, login)?);
            let text = format!(
                "created profile {name}; select it: {}",
                duramen("profile use").operand(&name)
            );
            (json!({ "created": name }), text)
        }
        ProfileCommand::Use { name } => {
            all.current =
                (name != NONE).then(|| all.get(&name).map(|_| name.clone())).transpose()?;
            for variable in ["DURAMEN_SERVERS", "DURAMEN_PROFILE"] {
                if std::env::var_os(variable).is_some() {
                    output::note(&format!("warning: {variable} overrides it in this shell"));
                }
            }
            (json!({ "selected": all.current }), format!("selected profile: {name}"))
        }
        ProfileCommand::Delete { name, ask } => {
            all.get(&name)?;
            confirm(&format!("Delete profile {name}?"), ask.yes)?;
            all.profiles.remove(&name);
            all.current.take_if(|current| *current == name);
            (json!({ "deleted": name }), format!("deleted profile {name}"))
        }
    };
    all.save()?;
    if context.json { output::json(&value) } else { output::line(&text) }
}

/// Creates a profile, and checks that a command could load it.
fn build(servers: Vec<String>, login: LoginArgs) -> Result<Profile, CliError> {
    let file = |path: Option<PathBuf>| path.as_deref().map(absolute).transpose();
    let secret = |path: Option<PathBuf>| match path {
        Some(path) if !path.is_file() => secret_file::read(&path).map(|text| (Some(text), None)),
        path => file(path).map(|path| (None, path)),
    };
    let (password, password_file) = secret(login.password_file)?;
    let (token, token_file) = secret(login.token_file)?;
    // The password of a user may come from the environment of later commands.
    let lacks_password = login.user.is_some() && password.is_none() && password_file.is_none();
    let profile = Profile {
        servers,
        tls: login.tls,
        tls_ca: file(login.tls_ca)?,
        tls_cert: file(login.tls_cert)?,
        tls_key: file(login.tls_key)?,
        user: login.user,
        password,
        password_file,
        token,
        token_file,
    };
    LoginArgs::default().load(|name| match name {
        "DURAMEN_PASSWORD" if lacks_password => Some("unknown".into()),
        _ => profile.variable(name, |_| None),
    })?;
    Ok(profile)
}

/// Keeps symbolic links, whose targets may change when certificates are renewed.
fn absolute(path: &Path) -> Result<String, CliError> {
    Ok(std::path::absolute(path).map_err(CliError::file("find", path))?.display().to_string())
}

fn without_secrets(all: &Profiles, name: &str, profile: &Profile) -> Value {
    let hide = |secret: &Option<String>| secret.as_ref().map(|_| "(stored)".to_owned());
    let (password, token) = (hide(&profile.password), hide(&profile.token));
    let mut value = json!(Profile { password, token, ..profile.clone() });
    value["name"] = name.into();
    value["selected"] = (all.selected().as_deref() == Some(name)).into();
    value
}

fn list(all: &Profiles, context: &Context) -> Result<(), CliError> {
    if context.json {
        let shown = all.profiles.iter().map(|(name, profile)| without_secrets(all, name, profile));
        return output::json(&shown.collect::<Value>());
    }
    let rows = all.profiles.iter().map(|(name, profile)| {
        let selected = if all.selected().as_ref() == Some(name) { "yes" } else { "no" };
        vec![name.clone(), selected.into(), table::list(&profile.servers)]
    });
    table::print(&["PROFILE", "SELECTED", "SERVERS"], rows.collect())
}

fn show(all: &Profiles, name: Option<String>, context: &Context) -> Result<(), CliError> {
    let missing = || CliError::Failed("no profile is selected; see: duramen profile list".into());
    let name = name.or_else(|| all.selected()).ok_or_else(missing)?;
    let shown = without_secrets(all, &name, all.get(&name)?);
    if context.json {
        return output::json(&shown);
    }
    let fields = shown.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let rows = fields.map(|(key, value)| vec![key.clone(), text(value)]);
    table::print(&["KEY", "VALUE"], rows.collect())
}
