"""Presents the results of a run as Markdown."""

from collections.abc import Sequence
from statistics import median
from typing import Any

Run = dict[str, Any]

OWN = ("duramen", "duramen-kafka")
# Our systems that are compared with a peer. Kafka and the baseline get the same client.
COMPARED_WITH = {"kafka": "duramen-kafka", "kafka-fsync": "duramen-kafka", "baseline-kafka": "duramen-kafka"}
# A smaller difference is noise.
LOSS = 1.05


def render(results: dict[str, Any]) -> str:
    runs: list[Run] = results["runs"]
    lines = [machine(results["about"]), ""]
    for nodes, title in ((1, "One node"), (3, "Three nodes")):
        rows = dict.fromkeys(run["row"] for run in runs if run["nodes"] == nodes)
        if not rows:
            continue
        lines += [f"## {title}", "| workload | system | per second | p50/p99, ms | CPU, µs | MB | Duramen's lead (range) |"]
        lines.append("|---|---|--:|--:|--:|--:|--:|")
        for row in rows:
            lines += row_lines([run for run in runs if run["row"] == row])
        lines.append("")
    return "\n".join([*lines, "## Where Duramen loses", *(losses(runs) or ["In none of these rows."])])


def row_lines(runs: Sequence[Run]) -> list[str]:
    lines: list[str] = []
    for system in dict.fromkeys(run["system"] for run in runs):
        own = [run for run in runs if run["system"] == system]
        done = [run for run in own if "failed" not in run]
        name = own[0]["name"]
        if len(done) < len(own):
            name += f" ({len(own) - len(done)} of {len(own)} runs failed)"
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
        "records_per_s": "{:.2f} times the rate",
        "p50_us": "a p50 that is {:.2f} times lower",
        "p99_us": "a p99 that is {:.2f} times lower",
        "server_us": "{:.2f} times less CPU time",
    }
    lines = []
    for first in {(run["row"], run["system"]): run for run in runs}.values():
        row = [run for run in runs if run["row"] == first["row"]]
        figures = ["p50_us", "p99_us"] if first["bench"] == "e2e" else ["records_per_s"]
        ratios = {figure: leads(row, first["system"], figure) for figure in [*figures, "server_us"]}
        lost = [words[figure].format(1 / median(it)) for figure, it in ratios.items() if it and 1 / median(it) >= LOSS]
        if lost:
            nodes = "one node" if first["nodes"] == 1 else "three nodes"
            lines.append(f"- {first['name']} has {' and '.join(lost)}: {first['title']} ({nodes}).")
    return lines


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
