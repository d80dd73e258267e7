//! `duramen schema`: reads and changes the schema registry through the HTTP port of a node.

mod file;

use clap::{ArgGroup, Args, Subcommand};
use duramen_command::confirm::ConfirmArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::http_client::HttpArgs;
use duramen_command::output;
use duramen_command::registry::{Method, Registry, segment};
use serde_json::{Value, json};

use self::file::FileArgs;

const REGISTER: &str = "\
Examples:
  duramen schema register orders-value order.avsc
  duramen schema register orders-value order.proto --reference money.proto=money:2";

/// The commands for schemas.
#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// List the subjects, or the versions of one
    #[command(after_help = "Example:\n  duramen schema list")]
    List(ListArgs),
    /// Print a schema
    #[command(
        after_help = "Examples:\n  duramen schema get orders-value 2\n  duramen schema get --id 17"
    )]
    Get(GetArgs),
    /// Add a schema to a subject, and print its id
    #[command(after_help = REGISTER)]
    Register(FileArgs),
    /// Check whether a schema is compatible with a subject; exits with 1 if not
    #[command(after_help = "Example:\n  duramen schema check orders-value order.avsc")]
    Check(FileArgs),
    /// Hide or remove a subject or one of its versions
    #[command(after_help = "Example:\n  duramen schema delete orders-value 2")]
    Delete(DeleteArgs),
    /// Show or set the level: NONE, or BACKWARD, FORWARD or FULL with or without _TRANSITIVE
    #[command(after_help = "Example:\n  duramen schema compatibility orders-value --set FULL")]
    Compatibility(SettingArgs),
    /// Show or set the mode: READWRITE, READONLY or IMPORT
    #[command(after_help = "Example:\n  duramen schema mode --set READONLY")]
    Mode(ModeArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// List the versions of this subject
    subject: Option<String>,
    /// Include those that are hidden
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    node: HttpArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("schema").required(true)))]
pub struct GetArgs {
    /// The subject, such as TOPIC-value
    #[arg(group = "schema")]
    subject: Option<String>,
    /// Its version
    #[arg(value_name = "VERSION", default_value = "latest")]
    number: String,
    /// The id that records carry
    #[arg(long, group = "schema")]
    id: Option<u32>,
    #[command(flatten)]
    node: HttpArgs,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The subject
    subject: String,
    /// Only this version
    #[arg(value_name = "VERSION")]
    number: Option<u32>,
    /// Remove what is hidden already; its records can then no longer be decoded
    #[arg(long)]
    permanent: bool,
    #[command(flatten)]
    ask: ConfirmArgs,
    #[command(flatten)]
    node: HttpArgs,
}

#[derive(Debug, Args)]
pub struct SettingArgs {
    /// The subject [default: all subjects without their own setting]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// The new value
    #[arg(long, value_name = "VALUE")]
    set: Option<String>,
    /// Use the default again
    #[arg(long, conflicts_with = "set")]
    reset: bool,
    #[command(flatten)]
    node: HttpArgs,
}

#[derive(Debug, Args)]
pub struct ModeArgs {
    #[command(flatten)]
    setting: SettingArgs,
    /// Enter the mode IMPORT although there are schemas
    #[arg(long)]
    force: bool,
}

/// Runs the command.
pub(crate) async fn run(command: SchemaCommand, context: Context) -> Result<(), CliError> {
    match command {
        SchemaCommand::List(args) => list(args, &context).await,
        SchemaCommand::Get(args) => get(args, &context).await,
        SchemaCommand::Register(args) => register(args, &context).await,
        SchemaCommand::Check(args) => check(args, &context).await,
        SchemaCommand::Delete(args) => delete(args, &context).await,
        SchemaCommand::Compatibility(args) => {
            setting(args, false, ["config", "compatibility", "compatibilityLevel"], &context).await
        }
        SchemaCommand::Mode(args) => setting(args.setting, args.force, ["mode"; 3], &context).await,
    }
}

async fn list(args: ListArgs, context: &Context) -> Result<(), CliError> {
    let subject = args.subject.map(|it| format!("/{}/versions", segment(&it))).unwrap_or_default();
    let path = format!("/subjects{subject}?deleted={}", args.deleted);
    let listed = Registry(args.node.connect(context).await?).get(&path).await?;
    print(context, &listed, &listed)
}

async fn get(args: GetArgs, context: &Context) -> Result<(), CliError> {
    let path = match args.id {
        Some(id) => format!("/schemas/ids/{id}"),
        None => format!(
            "/subjects/{}/versions/{}",
            segment(&args.subject.unwrap_or_default()),
            segment(&args.number)
        ),
    };
    let found: Value = Registry(args.node.connect(context).await?).get(&path).await?;
    if context.json {
        return output::json(&found);
    }
    output::write(
        format!("{}\n", found["schema"].as_str().unwrap_or_default().trim_end()).as_bytes(),
    )
}

async fn register(args: FileArgs, context: &Context) -> Result<(), CliError> {
    let answer =
        args.post(&format!("/subjects/{}/versions", segment(&args.subject)), context).await?;
    print(context, &answer, &answer["id"])
}

async fn check(args: FileArgs, context: &Context) -> Result<(), CliError> {
    let path = format!("/compatibility/subjects/{}/versions?verbose=true", segment(&args.subject));
    let answer = args.post(&path, context).await?;
    if answer["is_compatible"] == true {
        return print(context, &answer, &json!("compatible"));
    }
    print(context, &answer, &answer["messages"]).and(Err(CliError::Reported))
}

async fn delete(args: DeleteArgs, context: &Context) -> Result<(), CliError> {
    let registry = Registry(args.node.connect(context).await?);
    let (mut path, mut what) = (format!("/subjects/{}", segment(&args.subject)), args.subject);
    if let Some(version) = args.number {
        (path, what) =
            (format!("{path}/versions/{version}"), format!("version {version} of {what}"));
    }
    let (verb, done) = if args.permanent { ("Remove", "removed") } else { ("Hide", "hid") };
    duramen_command::confirm::confirm(
        &format!("{verb} {what} on {}?", registry.0.address),
        args.ask.yes,
    )?;
    let deleted = registry
        .call(Method::DELETE, &format!("{path}?permanent={}", args.permanent), None)
        .await?;
    print(context, &deleted, &json!(format!("{done} {what}")))
}

/// The API names a setting differently in the path, in a request and in an answer.
async fn setting(
    args: SettingArgs,
    force: bool,
    [root, sent, shown]: [&str; 3],
    context: &Context,
) -> Result<(), CliError> {
    let registry = Registry(args.node.connect(context).await?);
    let path = format!("/{root}/{}", segment(&args.subject.unwrap_or_default()));
    if let Some(value) = args.set {
        registry
            .call(Method::PUT, &format!("{path}?force={force}"), Some(&json!({sent: value})))
            .await?;
    } else if args.reset {
        registry.call(Method::DELETE, &path, None).await?;
    }
    let found: Value = registry.get(&format!("{path}?defaultToGlobal=true")).await?;
    print(context, &found, &found[shown])
}

/// Prints the registry's answer with `--json`, and otherwise a line for each element of `plain`.
fn print(context: &Context, answer: &Value, plain: &Value) -> Result<(), CliError> {
    match plain {
        _ if context.json => output::json(answer),
        Value::Array(all) => all.iter().try_for_each(|it| print(context, answer, it)),
        Value::String(text) => output::line(text),
        other => output::line(&other.to_string()),
    }
}
