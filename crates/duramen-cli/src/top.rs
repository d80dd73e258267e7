//! `duramen top`: a live view of rates, lag, leaders and disks.

mod frame;

use std::time::Duration;

use clap::Args;
use console::Term;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_proto::v1::DescribeNodeRequest;
use duramen_report::escape;
use duramen_report::time;
use tokio::time::MissedTickBehavior;

use self::frame::Frame;
use crate::survey::Surveyor;

const EXAMPLES: &str = "\
Examples:
  duramen top
  duramen top --once --interval 10s                 averages of ten seconds
  duramen top --json | jq -c '.topics[0]'           the busiest topic, every second

Ctrl-C ends the command.";

/// Options of `duramen top`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TopArgs {
    /// Time between updates, over which rates are measured
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = parse_interval)]
    interval: Duration,
    /// Print one measurement and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn parse_interval(text: &str) -> Result<Duration, &'static str> {
    let valid = Duration::from_millis(100)..=Duration::from_secs(3_600);
    duramen_types::parse_duration(text)
        .ok()
        .filter(|it| valid.contains(it))
        .ok_or("must be 100ms to 1h")
}

/// Runs the command.
pub(crate) async fn run(args: TopArgs, context: Context) -> Result<(), CliError> {
    match Signals::with_forced_exit(&context.env)?.interruptible(watch(&args, &context)).await {
        Err(CliError::Interrupted) if !args.once => Ok(()),
        outcome => outcome,
    }
}

async fn watch(args: &TopArgs, context: &Context) -> Result<(), CliError> {
    let mut surveyor = Surveyor::new(context, &args.client)?;
    let mut before = surveyor.nodes(DescribeNodeRequest::default()).await?;
    let is_live = !args.once && !context.json && Term::stdout().is_term();
    let screen = is_live.then(Screen::open).transpose()?;
    let mut ticks = tokio::time::interval(args.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    if !is_live {
        ticks.reset();
    }
    loop {
        ticks.tick().await;
        let frame = match surveyor.nodes(DescribeNodeRequest::default()).await {
            Ok(nodes) => {
                let groups = surveyor.groups(&nodes).await;
                let frame = Frame::new(time::show(context.now()), &before, &nodes, &groups);
                before = nodes;
                Ok(frame)
            }
            Err(error) if args.once => return Err(error),
            Err(error) => Err(error.full_text()),
        };
        match (&screen, frame) {
            (Some(screen), Ok(frame)) => screen.draw(|height| frame.text(height))?,
            (Some(screen), Err(error)) => screen.draw(|_| error)?,
            (None, Ok(frame)) if context.json => output::json(&frame)?,
            (None, Ok(frame)) => output::multiline(&frame.text(usize::MAX))?,
            (None, Err(error)) => output::multiline_note(&error),
        }
        if args.once {
            return Ok(());
        }
    }
}

/// The terminal's alternate screen. Dropping it restores the previous contents. Input modes and
/// the cursor are not changed, so the terminal remains usable even if the process is killed.
struct Screen(Term);

impl Screen {
    const ENTER: &str = "\x1b[?1049h";
    const LEAVE: &str = "\x1b[?1049l";
    const HOME: &str = "\x1b[H";
    const CLEAR_LINE: &str = "\x1b[K";
    const CLEAR_BELOW: &str = "\x1b[J";

    fn open() -> Result<Self, CliError> {
        output::unescaped(Self::ENTER.as_bytes()).map(|()| Self(Term::stdout()))
    }

    /// Replaces the contents with the text for the current number of lines.
    fn draw(&self, text: impl FnOnce(usize) -> String) -> Result<(), CliError> {
        let (height, width) = self.0.size();
        let [height, width] = [height, width].map(|size| usize::from(size.saturating_sub(1)));
        let mut contents = Self::HOME.to_owned();
        for line in text(height).lines().take(height) {
            contents.extend(escape::line(line).chars().take(width));
            contents.extend([Self::CLEAR_LINE, "\n"]);
        }
        output::unescaped((contents + Self::CLEAR_BELOW).as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        drop(output::unescaped(Self::LEAVE.as_bytes()));
    }
}
