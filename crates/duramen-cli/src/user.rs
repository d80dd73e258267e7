//! `duramen user`: users, their passwords and their API keys.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use duramen_client::{ApiKey, ClientError, ErrorKind, Identity, Timestamp, User};
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, private_file, secret_file, table};
use duramen_report::time;
use serde_json::{Value, json};

const CREATE: &str = "\
Examples:
  duramen user create billing --out billing.password
  duramen user create billing --new-password-file - < billing.password
  duramen user create robot --no-password
  duramen user create admin --admin --tls-ca ca.pem --token-file data/setup-token

A new user has no permissions: see duramen acl add.";

const ROTATE: &str = "\
Examples:
  duramen user rotate billing --out billing.password
  duramen user rotate admin --tls-ca ca.pem --tls-cert node.pem --tls-key node.key

Clients with the old password are rejected within seconds. API keys remain valid. If an
administrator's password is lost, log in with a node's certificate, as in the second example.";

const CREATE_KEY: &str = "\
Example:
  duramen user key create billing --out billing.key

Use the key with --token-file, as a bearer token, or as the password of SASL/PLAIN.";

/// The commands for users.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the comments of flattened fields would replace the help")]
pub enum UserCommand {
    /// Create a user
    #[command(after_help = CREATE)]
    Create {
        #[command(flatten)]
        target: UserArgs,
        /// Allow the user everything, regardless of the ACLs
        #[arg(long)]
        admin: bool,
        /// Set no password, for a user that has only API keys
        #[arg(long, conflicts_with_all = ["new_password_file", "out"])]
        no_password: bool,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// List the users and the ids of their API keys
    #[command(after_help = "Example:\n  duramen user list")]
    List(ClientArgs),
    /// Replace a user's password
    #[command(after_help = ROTATE)]
    Rotate {
        #[command(flatten)]
        target: UserArgs,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Delete a user, its API keys and the ACLs that allow it something
    #[command(after_help = "Example:\n  duramen user delete billing")]
    Delete {
        #[command(flatten)]
        target: UserArgs,
        #[command(flatten)]
        ask: ConfirmArgs,
    },
    /// Show which user the cluster identifies you as
    #[command(after_help = "Example:\n  duramen user whoami --token-file billing.key")]
    Whoami(ClientArgs),
    /// Create and delete API keys
    #[command(subcommand)]
    Key(KeyCommand),
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create an API key with the permissions of a user
    #[command(after_help = CREATE_KEY)]
    Create {
        #[command(flatten)]
        target: UserArgs,
        /// Create a key for protocols that sign their requests
        #[arg(long)]
        signing: bool,
        #[command(flatten)]
        out: OutArgs,
    },
    /// Delete an API key
    #[command(after_help = "Example:\n  duramen user key delete 5f0c2a91d37be604")]
    Delete {
        /// Id of the key; see duramen user list
        id: String,
        #[command(flatten)]
        ask: ConfirmArgs,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub struct UserArgs {
    /// Name of the user
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct PasswordArgs {
    /// File with the new password, or - for stdin; default: generate one
    #[arg(long, value_name = "FILE", conflicts_with = "out")]
    new_password_file: Option<PathBuf>,
    #[command(flatten)]
    out: OutArgs,
}

#[derive(Debug, Args)]
pub struct OutArgs {
    /// Write the generated secret to this file (mode 0600) instead of showing it; --json needs this
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl PasswordArgs {
    fn choose(&self, context: &Context) -> Result<String, CliError> {
        if let Some(path) = &self.new_password_file {
            return secret_file::read(path);
        }
        self.out.check(context)?;
        Ok(secret_file::generate_password(&*context.env.random))
    }

    /// Delivers a generated password that may be in effect although its call failed. The file of
    /// the old password remains, because that one may still be valid.
    fn keep_unconfirmed(&self, password: Option<&str>, error: ClientError) -> CliError {
        let may_be_set = error.kind() == ErrorKind::UnknownOutcome;
        if let Some(password) = password.filter(|_| may_be_set && self.new_password_file.is_none())
        {
            let extension = format!("unconfirmed-{}", std::process::id());
            let out = self.out.out.as_ref().map(|path| path.with_added_extension(extension));
            let delivered = OutArgs { out }.deliver("password", password);
            match delivered.map(|end| format!("the change may be in effect{end}")) {
                Ok(text) if self.out.out.is_some() => output::note(&text),
                Ok(text) => drop(output::multiline(&text)),
                Err(failure) => failure.report(),
            }
        }
        error.into()
    }

    fn deliver(&self, password: Option<&str>) -> Result<String, CliError> {
        let generated = password.filter(|_| self.new_password_file.is_none());
        generated.map_or(Ok(String::new()), |password| self.out.deliver("password", password))
    }
}

impl OutArgs {
    /// Fails before the cluster is changed if the secret could not be delivered.
    fn check(&self, context: &Context) -> Result<(), CliError> {
        match &self.out {
            Some(path) => private_file::check(path),
            None if context.json => {
                Err(CliError::Usage("--json never prints a secret; add --out FILE".into()))
            }
            None => Ok(()),
        }
    }

    /// The file may hold the only copy of another user's password.
    fn reject_existing(&self) -> Result<(), CliError> {
        let Some(path) = self.out.as_ref().filter(|path| path.is_file()) else { return Ok(()) };
        Err(CliError::Failed(format!(
            "{} exists; choose another file, or change a password with `duramen user rotate`",
            path.display()
        )))
    }

    /// Stores a secret if there is a file for it. Returns the end of the text output.
    fn deliver(&self, what: &str, secret: &str) -> Result<String, CliError> {
        let Some(path) = &self.out else {
            return Ok(format!("; the {what} is shown only once:\n{secret}"));
        };
        private_file::write(path, &format!("{secret}\n"))?;
        Ok(format!("; the {what} is in {}", path.display()))
    }

    fn file(&self) -> Option<String> {
        self.out.as_ref().map(|path| path.display().to_string())
    }
}

/// Runs the command.
pub(crate) async fn run(command: UserCommand, context: Context) -> Result<(), CliError> {
    let connect = async |client: ClientArgs| client.connect(&context).await.map(|it| it.security());
    let (value, text) = match command {
        UserCommand::Create { target: UserArgs { name, client }, admin, no_password, password } => {
            password.out.reject_existing()?;
            let new = (!no_password).then(|| password.choose(&context)).transpose()?;
            let created = connect(client).await?.create_user(&name, new.as_deref(), admin).await;
            created.map_err(|error| password.keep_unconfirmed(new.as_deref(), error))?;
            let text = format!("created user {name}{}", password.deliver(new.as_deref())?);
            (json!({ "user": name, "admin": admin, "password_file": password.out.file() }), text)
        }
        UserCommand::Rotate { target: UserArgs { name, client }, password } => {
            let new = password.choose(&context)?;
            let changed = connect(client).await?.set_password(&name, &new).await;
            changed.map_err(|error| password.keep_unconfirmed(Some(&new), error))?;
            let text = format!("changed the password of {name}{}", password.deliver(Some(&new))?);
            (json!({ "user": name, "password_file": password.out.file() }), text)
        }
        UserCommand::Delete { target: UserArgs { name, client }, ask } => {
            client.confirm(&format!("Delete user {name} with its keys and permissions"), ask)?;
            connect(client).await?.delete_user(&name).await?;
            (json!({ "deleted": name }), format!("deleted user {name}"))
        }
        UserCommand::List(client) => {
            return print(&connect(client).await?.list_users().await?, &context);
        }
        UserCommand::Whoami(client) => {
            let Identity { user, credential, admin, mode } =
                connect(client).await?.who_am_i().await?;
            let role = if admin { " (administrator)" } else { "" };
            let text = format!("{user}{role}; credential: {credential}; security: {mode}");
            (json!({ "user": user, "credential": credential, "admin": admin, "mode": mode }), text)
        }
        UserCommand::Key(KeyCommand::Create {
            target: UserArgs { name, client },
            signing,
            out,
        }) => {
            out.check(&context)?;
            let new = connect(client).await?.create_key(&name, signing).await?;
            let text = format!("created key {} of {name}{}", new.id, out.deliver("key", &new.key)?);
            (json!({ "id": new.id, "user": name, "token_file": out.file() }), text)
        }
        UserCommand::Key(KeyCommand::Delete { id, ask, client }) => {
            client.confirm(&format!("Delete API key {id}"), ask)?;
            connect(client).await?.delete_key(&id).await?;
            (json!({ "deleted": id }), format!("deleted key {id}"))
        }
    };
    if context.json { output::json(&value) } else { output::multiline(&text) }
}

fn print(users: &[User], context: &Context) -> Result<(), CliError> {
    let show = |millis| time::show(Timestamp::from_millis(millis));
    if context.json {
        let key = |key: &ApiKey| {
            let created_at = show(key.created_at);
            json!({ "id": key.id, "signing": key.signing, "created_at": created_at })
        };
        let users = users.iter().map(|user| {
            let keys: Value = user.keys.iter().map(key).collect();
            json!({
                "user": user.name, "admin": user.admin, "has_password": user.has_password,
                "created_at": show(user.created_at), "keys": keys,
            })
        });
        return output::json(&users.collect::<Value>());
    }
    let yes = |is_so| if is_so { "yes" } else { "no" }.to_owned();
    let rows = users.iter().map(|User { name, admin, has_password, created_at, keys }| {
        let keys = (!keys.is_empty()).then(|| table::list(keys.iter().map(|key| &key.id)));
        vec![name.clone(), yes(*admin), yes(*has_password), show(*created_at), table::or_dash(keys)]
    });
    table::print(&["USER", "ADMIN", "PASSWORD", "CREATED", "KEYS"], rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_keeps_the_old_and_the_new_password() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.password");
        std::fs::write(&path, "old").unwrap();
        let args = PasswordArgs { new_password_file: None, out: OutArgs { out: Some(path) } };
        args.keep_unconfirmed(
            Some("new"),
            ClientError::UnknownOutcome { what: "it", source: None },
        );
        args.keep_unconfirmed(Some("refused"), ClientError::BufferFull);
        let files = dir.path().read_dir().unwrap();
        let mut kept: Vec<_> =
            files.map(|it| secret_file::read(&it.unwrap().path()).unwrap()).collect();
        kept.sort();
        assert_eq!(kept, ["new", "old"]);
    }
}
