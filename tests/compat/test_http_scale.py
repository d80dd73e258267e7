"""Measures the lists of the JSON API in a large cluster. It runs only if HTTP_PARTITIONS is set:

HTTP_PARTITIONS=5000 cargo xtask compat python -s -k large_cluster
"""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import Cluster
from http_api import Api
from secured import size, wait_for

PER_TOPIC = 50
PATHS = "topics partitions partitions?unhealthy=true groups queues nodes cluster problems history topics/t0 groups/g0"


def test_lists_of_a_large_cluster_are_fast():
    partitions = size("HTTP_PARTITIONS")
    # With four nodes, 5,000 partitions of three replicas fit a limit of 20,000 open files.
    topics, groups, cluster = partitions // PER_TOPIC, partitions // 5, Cluster(4)
    try:
        api = Api(cluster.nodes[1]["http"])
        for number in range(topics):
            api.post("/v1/topics", {"name": f"t{number}", "partitions": PER_TOPIC})
        wait_for(lambda: api.get("/v1/partitions", unhealthy="true")["total"] == 0, patience=600)
        for number in range(topics):
            api.produce(f"t{number}", *({"key": str(key)} for key in range(10)))
        reset = lambda number: api.post(f"/v1/groups/g{number}/reset", {"to": "earliest", "topic": f"t{number % topics}"})
        reset(0)
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(reset, range(1, groups)))
        assert api.get("/v1/groups")["total"] == groups
        print(f"\n{partitions} partitions, {groups} groups with {PER_TOPIC} offsets each")
        for path in PATHS.split():
            times = []
            for _ in range(11):
                started = time.monotonic()
                response = api.open("GET", f"/v1/{path}")
                body = response.read()
                times.append(1000 * (time.monotonic() - started))
                assert response.status == 200, body
            print(f"{path:28} median {statistics.median(times):5.0f} ms, max {max(times):5.0f} ms, {len(body):7} bytes")
    finally:
        # Removing the directories of 15,000 replicas takes half a minute, and several on a busy disk.
        cluster.stop(patience=600)
