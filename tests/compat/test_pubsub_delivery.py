"""Checks Pub/Sub's series of a key, exactly-once delivery, seeks, detaching, compression and IAM calls."""

import json
import queue
import time
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from conftest import Cluster
from google.api_core.exceptions import Aborted, FailedPrecondition, InvalidArgument
from google.cloud.pubsub_v1.types import PublishRequest
from secured import PATIENCE, wait_for
from signing import run
from test_pubsub import Api, bodies, duramen, numbers, read

pytestmark = pytest.mark.filterwarnings("ignore:The return_immediately flag")


@pytest.fixture
def api(cluster, name):
    return Api(cluster.nodes[1]["pubsub"], name)


def test_nack_redelivers_the_rest_of_an_ordering_key(api):
    api.create(enable_message_ordering=True)
    api.publish(*numbers(1000))
    received = api.ready()
    assert bodies(received) == numbers(1000)
    # Clients send their acknowledgements before their nacks.
    api.ack(received[:500] + received[501:])
    api.deadline([received[500]], 0)
    assert bodies(received := api.ready()) == numbers(1000)[500:]
    api.ack(received[::-1])
    api.publish(b"next")
    assert bodies(api.ready()) == [b"next"]


def test_message_returns_at_once_without_a_retry_policy(api):
    api.create()
    api.publish(b"x")
    for _ in range(15):
        (received,) = api.ready()
        api.deadline([received], 0)


def test_exactly_once_delivery_reports_each_acknowledgement(api):
    assert api.create(enable_exactly_once_delivery=True, enable_message_ordering=True, ack_deadline_seconds=0).ack_deadline_seconds == 60
    api.publish(*numbers(3))
    old = api.ready()
    api.deadline(old, 0)
    requests, responses = api.stream()
    new = read(responses, 3)
    pytest.raises(InvalidArgument, api.ack, old)
    # After any other status, clients would report that the first acknowledgement has failed too.
    failed = pytest.raises(Aborted, api.ack, [new[0], old[1], new[2]]).value.metadata
    assert failed == {old[1].ack_id: "PERMANENT_FAILURE_INVALID_ACK_ID", new[2].ack_id: "TRANSIENT_FAILURE_UNORDERED_ACK_ID"}
    api.ack(new[:1])
    requests.put({"ack_ids": [old[1].ack_id, new[1].ack_id, new[2].ack_id]})
    confirmed = next(responses).acknowledge_confirmation
    assert (confirmed.invalid_ack_ids, confirmed.ack_ids) == ([old[1].ack_id], [new[1].ack_id, new[2].ack_id])
    requests.put(None)
    assert list(responses) == []

    results = queue.Queue()
    stream = api.subscriber.subscribe(api.subscription, lambda it: results.put((it.data, it.ack_with_response())))
    api.publish(b"last")
    body, result = results.get(timeout=PATIENCE)
    assert (body, result.result(PATIENCE).name) == (b"last", "SUCCESS")
    stream.cancel()


@pytest.mark.parametrize(
    ("of_topic", "retains", "expected"), [(None, False, [b"open"]), (None, True, [b"open", b"done"]), ({"seconds": 600}, False, [b"early", b"open", b"done"])]
)
def test_seek_replays_only_what_is_retained(api, of_topic, retains, expected):
    api.publisher.create_topic({"name": api.topic, "message_retention_duration": of_topic})
    api.publish(b"early")
    published = time.time()
    wait_for(lambda: time.time() > published + 0.01)
    api.subscribe(retain_acked_messages=retains)
    api.publish(b"open", b"done")
    first, second = api.ready()
    api.ack([second])
    api.deadline([first], 0)
    for seconds, left in [(1, expected), (int(published) + 3600, [])]:
        api.subscriber.seek({"subscription": api.subscription, "time": {"seconds": seconds}})
        assert bodies(received := api.ready()) == left
        api.deadline(received, 0)


@pytest.mark.parametrize("fields", [{}, {"enable_message_ordering": True}, {"retain_acked_messages": True}])
def test_seek_takes_back_the_deliveries_before_it(api, fields):
    api.create(**fields)
    api.publish(*numbers(3))
    old = api.pull(3)
    api.subscriber.seek({"subscription": api.subscription, "time": old[0].message.publish_time})
    api.deadline(old[:1], 600)
    api.ack(old[1:])
    assert bodies(api.ready()) == numbers(3)
    api.ack(old)
    api.subscriber.seek({"subscription": api.subscription, "time": old[0].message.publish_time})
    assert bodies(api.ready()) == numbers(3)


def produce_at(cluster, name, *times):
    """Writes a record for each time, as a producer whose clock shows it. Returns their bodies."""
    lines = [b'{"time":%d}' % (at * 1000) for at in times]
    for line in lines:
        duramen(cluster, "produce", name, "--timestamp-field", "time", input=line)
    return lines


@pytest.mark.parametrize("fields", [{}, {"retain_acked_messages": True}])
def test_seek_to_a_publish_time_keeps_a_message_from_a_clock_that_is_ahead(cluster, name, api, fields):
    api.create(**fields)
    api.publish(b"before")
    ahead = produce_at(cluster, name, time.time() + 3)
    api.publish(b"after")
    old = api.pull(3)
    api.subscriber.seek({"subscription": api.subscription, "time": old[1].message.publish_time})
    assert bodies(api.ready()) == [*ahead, b"after"]


def test_older_message_with_a_future_timestamp_does_not_hold_back_a_seek(cluster, name, api):
    api.create()
    produce_at(cluster, name, time.time() + 1800)
    stored = time.time()
    wait_for(lambda: time.time() > stored + 4)
    api.publish(b"recent")
    api.subscriber.seek({"subscription": api.subscription, "time": datetime.now(UTC) + timedelta(seconds=2)})
    assert api.ready() == []


def test_seek_replays_nothing_from_before_the_subscription(cluster, name, api):
    api.publisher.create_topic(name=api.topic)
    produce_at(cluster, name, time.time() + 1800)
    stored = time.time()
    wait_for(lambda: time.time() > stored + 1)
    api.subscribe(retain_acked_messages=True)
    api.publish(b"own")
    (own,) = api.pull(1)
    api.subscriber.seek({"subscription": api.subscription, "time": own.message.publish_time})
    assert bodies(api.ready()) == [b"own"]


def test_seek_to_a_recent_time_does_not_need_the_tier(request, tmp_path):
    tier = tmp_path / "tier"
    tier.mkdir()
    cluster = Cluster(1, "--tier", str(tier), "--tier-interval=300ms")
    request.addfinalizer(cluster.stop)
    api = Api(cluster.nodes[1]["pubsub"], "tiered")
    api.create(retain_acked_messages=True)
    run(cluster, "topic alter tiered -c remote.storage.enable=true -c local.retention.ms=1 -c segment.ms=1000")
    api.publish(b"cold")
    stored = time.time()
    api.ack(api.pull(1))
    wait_for(lambda: [it["local_start_offset"] for it in json.loads(run(cluster, "topic describe tiered --json"))["tier"]["partitions"]] == [1])
    tier.rename(tmp_path / "gone")
    tier.touch()
    wait_for(lambda: time.time() > stored + 6)
    api.publish(b"recent")
    (recent,) = api.pull(1)
    api.subscriber.seek({"subscription": api.subscription, "time": recent.message.publish_time}, retry=None)
    assert bodies(api.ready()) == [b"recent"]


def test_seek_keeps_a_later_message_with_an_old_timestamp(cluster, name, api):
    api.create()
    before = int(time.time())
    old = produce_at(cluster, name, before - 1800)
    api.subscriber.seek({"subscription": api.subscription, "time": {"seconds": before - 60}})
    assert bodies(api.ready()) == old


def test_many_failed_acknowledgements_fit_the_trailers(api):
    api.create(enable_exactly_once_delivery=True)
    api.publish(*numbers(300))
    api.deadline(old := api.ready(), 0)
    assert len(pytest.raises(Aborted, api.ack, old).value.metadata) == 40


def test_detaching_ends_pulls_and_streams(api):
    api.create()
    requests, responses = api.stream(protocol_version=1)
    next(responses)
    api.publisher.detach_subscription({"subscription": api.subscription})
    found = api.subscriber.get_subscription(subscription=api.subscription)
    assert (found.detached, found.topic, list(api.publisher.list_topic_subscriptions(topic=api.topic))) == (True, api.topic, [])
    pytest.raises(FailedPrecondition, api.ready)
    assert pytest.raises(grpc.RpcError, list, responses).value.code().name == "FAILED_PRECONDITION"
    requests.put(None)


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
def test_compressed_request_has_the_limit_of_a_plain_one(api, compression):
    def publish(size):
        api.publisher.transport.publish(PublishRequest(topic=api.topic, messages=[{"data": bytes(size)}]), compression=compression)

    api.create()
    publish(9_000_000)
    assert pytest.raises(grpc.RpcError, publish, 11 << 20).value.code().name == "INVALID_ARGUMENT"
    assert [len(it) for it in bodies(api.ready())] == [9_000_000]


def test_policies_are_stored_and_doctor_says_that_they_are_not_enforced(cluster, api, name):
    assert api.create(expiration_policy={"ttl": {"seconds": 86400}}).expiration_policy.ttl.days == 1
    for client, resource, own in [(api.publisher, api.topic, 0), (api.subscriber, api.subscription, 1)]:
        policy = client.get_iam_policy({"resource": resource})
        policy.bindings.add(role="roles/pubsub.viewer", members=["allUsers"])
        stored = client.set_iam_policy({"resource": resource, "policy": policy})
        assert stored == client.get_iam_policy({"resource": resource}) and stored.bindings == policy.bindings
        pytest.raises(Aborted, client.set_iam_policy, {"resource": resource, "policy": policy})
        asked = ["pubsub.topics.publish", "pubsub.subscriptions.consume"]
        assert client.test_iam_permissions({"resource": resource, "permissions": asked}).permissions == [asked[own]]
    report = run(cluster, "doctor --json", check=False)
    assert f"topic {name}: IAM policy" in report and f"queue {name}: IAM policy, expiration_policy" in report
