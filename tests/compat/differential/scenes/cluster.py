"""Nodes, replicas, and the calls for security on a cluster without it."""

from differential.stage import ROLES, only


def nodes(s):
    for version in range(3):
        yield f"version {version}", s.call("DescribeCluster", version)
    for kind in (0, 2, 9):
        yield f"endpoints of type {kind}", s.call("DescribeCluster", 2, endpoint_type=kind)
    for version in range(5):
        yield f"versions {version}", s.call("ApiVersions", version, client_software_name="a", client_software_version="1")["error_code"]


def replicas(s):
    s.create()
    for role, at in ROLES.items():
        described = only(s.call("DescribeLogDirs", 4, at, topics=[{"topic": s.name, "partitions": [0, 1]}]), "results")
        yield f"directories of the {role}", [it for it in described["topics"] if it["partitions"]]
    own = only(s.call("DescribeLogDirs", 4, topics=[]), "results")["log_dir"]
    for label, path in {"its directory": own, "another directory": "/missing"}.items():
        yield f"move to {label}", s.call("AlterReplicaLogDirs", 2, dirs=[{"path": path, "topics": [{"name": s.name, "partitions": [0]}]}])
    for kind in (0, 1):
        for topic, index in [(s.name, 0), (s.name, 1), ("missing", 0)]:
            elected = s.call("ElectLeaders", 2, election_type=kind, topic_partitions=[{"topic": topic, "partitions": [index]}])
            yield f"election {kind} of {topic} {index}", only(elected, "replica_election_results", "partition_result")
    yield "moves", s.call("ListPartitionReassignments", 0, topics=[{"name": s.name, "partition_indexes": [0, 1]}])
    yield "move an unknown partition", s.reassign([1, 2], index=1)
    for target in (None, [], [1, 2], [1, 1], [1, 9], [1, -1], [1, 2, 3]):
        yield f"move to {target}", s.reassign(target)


def without_security(s):
    anything = {"resource_type_filter": 1, "resource_name_filter": None, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
    rule = {"resource_type": 2, "resource_name": "a", "principal": "User:a", "host": "*", "operation": 3, "permission_type": 3}
    quota = {"entity": [{"entity_type": "user", "entity_name": "a"}], "ops": [{"key": "producer_byte_rate", "value": 1000.0}]}
    yield "describe ACLs", s.call("DescribeAcls", 3, **anything)
    yield "create ACLs", s.call("CreateAcls", 3, creations=[rule])
    yield "delete ACLs", s.call("DeleteAcls", 3, filters=[anything])
    yield "describe quotas", s.call("DescribeClientQuotas", 1, components=[])
    yield "alter quotas", s.call("AlterClientQuotas", 1, entries=[quota], validate_only=True)
    yield "describe users", s.call("DescribeUserScramCredentials", 0, users=None)
    yield "delete a user", s.call("AlterUserScramCredentials", 0, deletions=[{"name": "a", "mechanism": 1}])
    yield "handshake", s.call("SaslHandshake", 1, mechanism="PLAIN")
    s.close()
    yield "authenticate", s.call("SaslAuthenticate", 2, auth_bytes=b"")
