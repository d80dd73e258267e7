"""All cases, and the files with RabbitMQ's answers and with Duramen's differences."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import deliveries, hashing, methods, policies, quorum, streams
from .stage import run

RECORDED, DIFFERENCES = (Path(__file__).with_name(name) for name in ["recorded.txt", "differences.txt"])

CASES = {name: (case, False) for name, case in (methods.CASES | deliveries.CASES | quorum.CASES | policies.CASES | streams.CASES | hashing.CASES).items()}
CASES |= {f"{name}, exclusive": (case, True) for name, case in deliveries.CASES.items()}


def answers(*addresses):
    """Returns a line for each case. The addresses are those of AMQP and of the management API."""
    with ThreadPoolExecutor(3) as pool:
        return list(pool.map(lambda name: f"{name} => {run(CASES[name][0], addresses, CASES[name][1])}", CASES))
