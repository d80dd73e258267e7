"""Presents the results of a run as the performance page."""

from collections.abc import Sequence
from statistics import median
from typing import Any

from rows import DISTURBED_CORES, taken

Run = dict[str, Any]

OWN = ("duramen", "duramen-kafka")
# Our systems that are compared with a peer. Kafka and the baseline get the same client.
COMPARED_WITH = {"kafka": "duramen-kafka", "kafka-fsync": "duramen-kafka", "baseline-kafka": "duramen-kafka"}
# A smaller difference is noise.
LOSS = 1.05

INTRODUCTION = """\
# Performance

This page is the output of one run of a release build. [The harness](../../benches/compare/README.md) describes its workloads and settings, and
how Kafka is warmed up. [Costs](../operate/costs.md) has figures for single features, and `duramen bench` measures a cluster of your own.
"""

LEGEND = """\
Duramen acknowledges a record after an fsync on a majority. CPU is the time of all servers for one record or operation. MB is their memory; Kafka's
is mostly its fixed heap. The lead compares pairs of runs by their rate, or by their p50 if they have one, and is above 1 if Duramen is better.
Kafka is compared with Duramen through the same client, franz-go, and other systems with the SDK.
"""


def render(results: dict[str, Any]) -> str:
    runs: list[Run] = results["runs"]
    lines = [INTRODUCTION, command(results["about"]), "", machine(results["about"]), "", LEGEND]
    for nodes, title in ((1, "One node"), (3, "Three nodes")):
        rows = dict.fromkeys(run["row"] for run in runs if run["nodes"] == nodes)
        if not rows:
            continue
        lines += [f"## {title}", "| workload | system | per second | p50/p99, ms | CPU, µs | MB | Duramen's lead (range) |"]
        lines.append("|---|---|--:|--:|--:|--:|--:|")
        for row in rows:
            lines += row_lines([run for run in runs if run["row"] == row])
        lines.append("")
    findings = [*losses(runs), *not_compared(runs)] or ["In none of these rows."]
    return "\n".join([*lines, "## Where Duramen loses", *findings, ""])


def command(about: dict[str, Any]) -> str:
    lines = ["benches/compare/compare.py run --page docs/reference/performance.md", *about["options"]]
    return "```bash\n" + " \\\n    ".join(lines) + "\n```"


def row_lines(runs: Sequence[Run]) -> list[str]:
    lines: list[str] = []
    for system in dict.fromkeys(run["system"] for run in runs):
        own = [run for run in runs if run["system"] == system]
        done = [run for run in own if "failed" not in run]
        name = own[0]["name"]
        if len(done) < len(own):
            name += f" ({len(own) - len(done)} of {len(own)} runs failed)"
        disturbed = sum(taken(run) > DISTURBED_CORES for run in done)
        if disturbed:
            name += f" ({disturbed} disturbed)"
        latency = ""
        if own[0]["bench"] == "e2e":
            latency = f"{middle(done, 'p50_us', 1e3)}/{middle(done, 'p99_us', 1e3)}"
        ratios = leads(runs, system, main_figure(own[0]))
        lead = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else ""
        figures = [middle(done, "records_per_s"), latency, middle(done, "server_us"), middle(done, "server_rss_anon_mb")]
        lines.append("| " + " | ".join(["" if lines else own[0]["title"], name, *figures, lead]) + " |")
    return lines


def main_figure(run: Run) -> str:
    return "p50_us" if run["bench"] == "e2e" else "records_per_s"


def leads(runs: Sequence[Run], peer: str, figure: str) -> list[float]:
    """Returns for each pair of runs how many times better Duramen's figure is than a peer's."""
    if peer in OWN:
        return []
    done = {(run["system"], run["repeat"]): run for run in runs if "failed" not in run}
    ratios = []
    for (system, repeat), theirs in done.items():
        ours = done.get((COMPARED_WITH.get(peer, "duramen"), repeat))
        if system == peer and ours:
            ratio = ours[figure] / theirs[figure]
            ratios.append(ratio if figure == "records_per_s" else 1 / ratio)
    return ratios


def losses(runs: Sequence[Run]) -> list[str]:
    words = {
        "records_per_s": "reaches {share:.2f} of its rate",
        "p50_us": "has {factor:.2f} times its p50",
        "p99_us": "has {factor:.2f} times its p99",
        "server_us": "needs {factor:.2f} times its CPU time",
    }
    lines = []
    for first in {(run["row"], run["system"]): run for run in runs}.values():
        row = [run for run in runs if run["row"] == first["row"]]
        figures = ["p50_us", "p99_us"] if first["bench"] == "e2e" else ["records_per_s"]
        lost = []
        for figure in [*figures, "server_us"]:
            share = median(leads(row, first["system"], figure) or [1])
            if 1 / share >= LOSS:
                lost.append(words[figure].format(share=share, factor=1 / share))
        if lost:
            lines.append(f"- {place(first)}: Duramen {' and '.join(lost)}.")
    return lines


def not_compared(runs: Sequence[Run]) -> list[str]:
    """Names the peers without a pair of runs, because Duramen may lose against them too."""
    lines = []
    for first in {(run["row"], run["system"]): run for run in runs}.values():
        row = [run for run in runs if run["row"] == first["row"]]
        if first["system"] not in OWN and not leads(row, first["system"], "server_us"):
            lines.append(f"- {place(first)}: unknown, because no pair of runs succeeded.")
    return lines


def place(run: Run) -> str:
    nodes = "one node" if run["nodes"] == 1 else "three nodes"
    return f"{run['title'][0].upper()}{run['title'][1:]}, {nodes}, against {run['name']}"


def middle(runs: Sequence[Run], figure: str, unit: float = 1) -> str:
    if not runs:
        return "–"
    value = median(run[figure] for run in runs) / unit
    digits = 0 if value >= 100 else 1 if value >= 10 else 2
    return f"{value:,.{digits}f}"


def machine(about: dict[str, Any]) -> str:
    versions = ", ".join(text for _, text in sorted(about["versions"].items()))
    return (
        f"{about['date']}: {versions}. The servers and the client share {about['cpus']} cores of {about['cpu']}, {about['memory_gb']} GB\n"
        f"and one disk ({about['file_system']}, Linux {about['kernel']}), which writes and syncs 4 KiB in {about['fdatasync_4k_p50_us']} µs.\n"
        f"Each figure is the median of {about['repeat']} runs of {about['seconds']:g} s."
    )
