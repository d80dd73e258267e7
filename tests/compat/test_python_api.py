"""The Python SDK keeps its released interface, and lacks only the listed parts of the Rust SDK."""

import re
from pathlib import Path

from python_api import interface
from python_sdk import CRATE, ROOT

PYTHON = interface(CRATE / "python/duramen")
# Where Python has the methods of a Rust type, or the fields of its options.
COUNTERPARTS = {
    "Admin": "Admin.",
    "Appender": "Appender.",
    "Client": "Client.",
    "ClientOptions": "connect(",
    "Consumer": "Consumer.",
    "ConsumerOptions": "Client.consumer(",
    "GroupAdmin": "Admin.",
    "GroupConsumer": "GroupConsumer.",
    "GroupOptions": "Client.group_consumer(",
    "MultiProducer": "MultiProducer.",
    "Pipeline": "Pipeline.",
    "Producer": "Producer.",
    "ProducerOptions": "Client.producer(",
    "Queue": "Admin.",
    "QueueSession": "Session.",
    "SecurityAdmin": "Security.",
    "Transaction": "Transaction.",
    "TransactionOptions": "Client.transactional_producer(",
    "TransactionalProducer": "TransactionalProducer.",
    "WorkOptions": "Client.worker(",
    "Worker": "Worker.",
}
RENAMED = {
    "Admin.ensure_topic": "Admin.create_topic(exist_ok",
    "Admin.resolve_offsets": "Client.replay(since",
    "Admin.select_offsets": "Client.replay(since",
    "Client.connect": "connect",
    "Client.cluster_id": "Cluster.id",
    "Client.set_rack": "connect(rack",
    "Client.groups": "Client.admin",
    "Client.queue": "Client.admin",
    "Client.list_queues": "Admin.list_queues",
    "Client.copy_offsets": "Client.copy(since",
    "Client.replay_offsets": "Client.replay(since",
    "ClientOptions.seeds": "connect(0: servers",
    "ClientOptions.credentials": "connect(password",
    "Consumer.partitions": "Consumer.assignment",
    "Consumer.next": "Consumer.records",
    "Consumer.next_batch": "Consumer.batches",
    "Consumer.high_watermark": "Admin.list_offsets",
    "Consumer.is_idle": "Consumer.records(timeout",
    "ConsumerOptions.end": "Client.replay(until",
    "ConsumerOptions.times": "Client.replay(until",
    "GroupAdmin.list": "Admin.list_groups",
    "GroupAdmin.describe": "Admin.describe_group",
    "GroupAdmin.reset": "Admin.reset_group",
    "GroupAdmin.plan_reset": "Admin.reset_group",
    "GroupAdmin.apply": "Admin.reset_group",
    "GroupConsumer.next": "GroupConsumer.records",
    "GroupConsumer.events": "GroupConsumer.listen",
    "GroupConsumer.is_idle": "GroupConsumer.records(timeout",
    "GroupConsumer.close_for_restart": "Client.group_consumer(instance_id",
    "GroupOptions.commit_mode": "Client.group_consumer(auto_commit",
    "MultiProducer.close_within": "MultiProducer.close(timeout",
    "Pipeline.next_batch": "Pipeline.batches",
    "Pipeline.is_idle": "Pipeline.batches(timeout",
    "Pipeline.close_for_restart": "Client.pipeline(instance_id",
    "Producer.close_within": "Producer.close(timeout",
    **{f"Queue.{verb}": f"Admin.{verb}_queue" for verb in "create alter delete describe peek explain reset".split()},
    "TransactionalProducer.wait_for_room": "TransactionalProducer.begin(wait_for_room",
    "Queue.name": "Queue.name",
    "Queue.definition": "Admin.describe_queue",
    "Queue.cancel": "Admin.cancel_message",
    "Queue.purge": "Admin.reset_queue",
    "Queue.stop_job": "Admin.stop_queue_job",
    "Queue.start_job": "Admin.redrive_queue",
    "Queue.accept_session": "Client.session(key",
    "Queue.next_session": "Client.session",
    "Queue.sessions": "Admin.list_sessions",
    "Queue.sessions_with_state": "Admin.list_sessions(with_state",
    "Queue.with_state": "Client.worker(with_state",
    "Queue.work": "Client.worker",
    "WorkOptions.worker": "Client.worker(name",
    "Worker.finished": "Worker.run",
}
ONLY_IN_RUST = {
    "for operators, who use the command": """
        Admin.describe_balance Admin.plan_balance Admin.set_balance_paused Admin.move_replica Admin.cancel_move Admin.describe_health Admin.finalize_cluster
        Admin.keep_node Admin.remove_node Admin.move_leader Admin.list_transactions Admin.abort_transaction Client.backup GroupAdmin.commit
        GroupAdmin.delete_offsets GroupAdmin.export SecurityAdmin.test_acl""",
    "for tools that are built on the SDK": """
        Appender.topic_id Client.with_env Client.new_producer_id Consumer.topic_id Consumer.poll_next_batch GroupConsumer.abort GroupConsumer.poll_next_run
        MultiProducer.end_linger MultiProducer.try_send Producer.topic_id Producer.partitions Producer.room_bytes Producer.end_linger
        Producer.try_send ProducerOptions.position""",
    "only logged": "Client.connection_events Pipeline.events",
    "fixed at their defaults": """
        GroupOptions.processing GroupOptions.rack GroupOptions.unprocessed_max GroupOptions.close_timeout ProducerOptions.idempotent
        ProducerOptions.requests_in_flight WorkOptions.prefetch_bytes""",
    "missing": """
        GroupConsumer.commit_soon GroupConsumer.is_sure GroupConsumer.member_id GroupConsumer.run_keyed GroupConsumer.subscribe Queue.receive Queue.settle
        Queue.with_key_series Queue.with_worker_priority Queue.work_batches QueueSession.is_held WorkOptions.batch_messages Worker.counts""",
}


def rust_parts():
    for file in (ROOT / "crates/duramen-client/src").rglob("*.rs"):
        for kind, body in re.findall(r"^(?:impl|pub struct) (\w+) \{\n(.*?)^\}", file.read_text(), re.S | re.M):
            if kind in COUNTERPARTS:
                pattern = r"^    pub (\w+):" if kind.endswith("Options") else r"^    pub (?:async |const )?fn (\w+)"
                yield from ((kind, name) for name in re.findall(pattern, body, re.M))


def python_has(part):
    return any(line == part or line.startswith(f"{part}=") for line in PYTHON)


def test_python_lacks_only_the_listed_parts():
    others = {f"{kind}.{name}" for kind, name in rust_parts() if not python_has(COUNTERPARTS[kind] + name)}
    assert others == {*RENAMED, *" ".join(ONLY_IN_RUST.values()).split()}
    assert [part for part in RENAMED.values() if not python_has(part)] == []


def test_asyncio_api_matches_the_blocking_api():
    def parts(lines):
        return {line for line in lines if "__" not in line}

    asyncio = parts(line.removeprefix("aio.") for line in PYTHON if line.startswith("aio."))
    assert asyncio == parts(line for line in PYTHON if re.match(r"\w+", line)[0] in asyncio)


def test_released_interface_is_kept():
    released = Path(__file__).with_name("python-api-released.txt").read_text().splitlines()
    assert len(released) > 400 and sorted(set(released) - set(PYTHON)) == []
