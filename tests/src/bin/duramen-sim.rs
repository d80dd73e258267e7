//! Runs simulated clusters: one seed, or many seeds in separate processes.

use std::alloc::{GlobalAlloc, Layout};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use clap::{
    Arg, ArgAction, ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
};
use duramen_tests::campaign;
use duramen_tests::guard;
use duramen_tests::simulation::{self, FaultKind, Load, Preset, Sweep, count_heap};
use mimalloc::MiMalloc;
use rustix::process::{Resource, Rlimit};
use rustix::time::ClockId;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Maximum CPU time for one seed, in seconds. The system then ends the process.
const CPU_MAX_S: u64 = 300;

/// Simulates clusters whose settings, loads and faults a seed chooses.
#[derive(Parser)]
#[command(after_help = "Examples:
  duramen-sim run 7 --trace
  duramen-sim sweep --seeds 200 --from 1 --faults kill,power-all
  duramen-sim sweep --seeds 300 --mixed")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed.
    Run(Run),
    /// Run many seeds in separate processes.
    Sweep(SweepArguments),
}

#[derive(Args)]
struct Run {
    /// The seed.
    seed: u64,
    /// Only print what the seed draws.
    #[arg(long, conflicts_with_all = ["json", "trace"])]
    plan: bool,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
    /// Enable a deliberate bug, to check that it is detected; needs a build with the feature
    /// `planted`.
    #[arg(long, value_name = "BUG")]
    planted: Option<String>,
}

#[derive(Args)]
struct SweepArguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of parallel processes [default: number of cores].
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop at the first seed that fails.
    #[arg(long)]
    stop: bool,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
}

/// Adds the options that fix a part of the plan.
fn with_presets(command: clap::Command) -> clap::Command {
    let faults = Arg::new("faults")
        .long("faults")
        .value_name("LIST")
        .help("Inject only faults of these kinds, separated by commas, or `none`. The seed then draws another plan, and may still upgrade its nodes");
    let loads = Load::ALL.iter().map(|load| {
        let flag = Arg::new(load.name()).long(load.name()).action(ArgAction::SetTrue);
        let others =
            Load::ALL.iter().filter(|other| !other.goes_with(*load)).map(|other| other.name());
        let flag = flag.conflicts_with_all(others);
        if load.is_scripted() { flag.conflicts_with("faults") } else { flag }
    });
    command
        .arg(faults)
        .next_help_heading("Loads instead of drawn ones (see docs/internals/simulation.md)")
        .args(loads)
}

fn preset(matches: &ArgMatches) -> Result<Preset, String> {
    let (_, options) = matches.subcommand().ok_or("a command is required")?;
    let mut loads: BTreeSet<Load> =
        Load::ALL.iter().copied().filter(|it| options.get_flag(it.name())).collect();
    // The earlier form of `--kafka`.
    if loads.is_empty() && std::env::var_os("DURAMEN_SIM_KAFKA").is_some() {
        loads.insert(Load::Kafka);
    }
    let faults = options.get_one::<String>("faults").map(|list| kinds(list)).transpose()?;
    Ok(Preset { loads, faults })
}

fn main() -> ExitCode {
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .init();
    }
    let matches = Cli::command().mut_subcommands(with_presets).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let done = preset(&matches).and_then(|preset| match cli.command {
        Command::Run(arguments) => run(&arguments, &preset),
        Command::Sweep(arguments) => sweep(&arguments, preset),
    });
    done.unwrap_or_else(|reason| {
        campaign::progress(reason);
        ExitCode::from(2)
    })
}

/// Parses a list of fault kinds.
fn kinds(list: &str) -> Result<Vec<FaultKind>, String> {
    if list == "none" {
        return Ok(Vec::new());
    }
    let known = || FaultKind::ALL.map(FaultKind::name).join(", ");
    let parse = |name: &str| {
        FaultKind::parse(name)
            .ok_or_else(|| format!("unknown fault {name}, must be one of {}", known()))
    };
    list.split(',').map(parse).collect()
}

fn run(arguments: &Run, preset: &Preset) -> Result<ExitCode, String> {
    arguments.planted.as_deref().map_or(Ok(()), guard::plant)?;
    let limit = Rlimit { current: Some(CPU_MAX_S), maximum: Some(CPU_MAX_S + 5) };
    rustix::process::setrlimit(Resource::Cpu, limit).map_err(|error| error.to_string())?;
    let seed = arguments.seed;
    let mut out = std::io::stdout().lock();
    let mut print = |line: &str| writeln!(out, "{line}").map_err(|error| error.to_string());
    if arguments.plan {
        return print(&simulation::describe(seed, preset)).map(|()| ExitCode::SUCCESS);
    }
    let outcome = simulation::run(seed, preset, arguments.trace);
    let mut json = outcome.to_json();
    json["cpu_ms"] = cpu_ms().into();
    if arguments.json || !arguments.trace {
        print(&if arguments.json { json.to_string() } else { format!("{json:#}") })?;
    }
    for finding in &outcome.findings {
        campaign::progress(format_args!("FAILED: seed {seed}: {finding}"));
    }
    Ok(if outcome.findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Replaces the system's clock in this program. Some libraries read the clock directly, so the same
/// seed would otherwise produce different runs. Returns simulated time while a simulation runs, and
/// real time before.
#[unsafe(no_mangle)]
#[expect(unsafe_code, reason = "replaces a symbol of the C library")]
extern "C" fn clock_gettime(clock: i32, time: *mut Timespec) -> i32 {
    let virtual_nanos = simulation::VIRTUAL_NANOS.load(Ordering::Relaxed);
    let now = if virtual_nanos == 0 {
        let clock = if clock == 0 { ClockId::Realtime } else { ClockId::Monotonic };
        // Uses the system call directly, because this function replaces the C library's.
        let real = rustix::time::clock_gettime(clock);
        Timespec { seconds: real.tv_sec, nanos: real.tv_nsec }
    } else {
        let nanos = i64::try_from(virtual_nanos).unwrap_or(i64::MAX);
        let second = 1_000_000_000;
        // Must be later than all times read before the simulation started.
        Timespec { seconds: BEGIN_SECONDS + nanos / second, nanos: nanos % second }
    };
    // SAFETY: by the contract of the C library, the caller passes a valid pointer.
    unsafe { time.write(now) };
    0
}

/// `struct timespec` on 64-bit Linux.
#[repr(C)]
struct Timespec {
    seconds: i64,
    nanos: i64,
}

/// Simulated time starts in 2100.
const BEGIN_SECONDS: i64 = 4_102_444_800;

/// Returns the CPU time used by this process.
fn cpu_ms() -> u64 {
    let time = rustix::time::clock_gettime(ClockId::ProcessCPUTime);
    let (seconds, nanos) = (time.tv_sec.max(0).unsigned_abs(), time.tv_nsec.max(0).unsigned_abs());
    seconds * 1_000 + nanos / 1_000_000
}

fn sweep(arguments: &SweepArguments, preset: Preset) -> Result<ExitCode, String> {
    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    let sweep = Sweep {
        program: std::env::current_exe().map_err(|error| error.to_string())?,
        seeds: arguments.seeds,
        from: arguments.from,
        preset,
        jobs: arguments.jobs.unwrap_or_else(cores),
        stop: arguments.stop,
    };
    let (figures, findings) = simulation::sweep(&sweep).map_err(|error| error.to_string())?;
    Ok(campaign::finish(&figures, &findings, arguments.json))
}

/// Reports to the check of memory.
struct CountingAllocator;

#[expect(unsafe_code, reason = "an allocator handles raw memory")]
// SAFETY: every call is passed on unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_heap(0, layout.size());
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_heap(0, layout.size());
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_heap(layout.size(), 0);
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count_heap(layout.size(), bytes);
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}
