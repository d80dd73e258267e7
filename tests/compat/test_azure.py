"""Tests the Azure Storage Queue listener with the official client."""

import base64
import time
import uuid
from contextlib import closing, contextmanager
from datetime import timedelta
from http.client import HTTPConnection
from pathlib import Path

import pytest
from azure.core.credentials import AccessToken
from azure.core.exceptions import HttpResponseError
from azure.storage.queue import QueueClient, QueueServiceClient

from conftest import Cluster
from protocols.azure import Client, connect
from signing import collect, create_key, kill_leader, produce, run


@pytest.fixture(scope="module")
def service(cluster):
    return connect(cluster.nodes[1]["azure"])


def create(service, **options):
    return service.create_queue(f"q-{uuid.uuid4().hex[:8]}", **options)


@contextmanager
def fails(code):
    with pytest.raises(HttpResponseError) as raised:
        yield
    assert raised.value.error_code == code, raised.value


def poll(queue, **options):
    return list(next(queue.receive_messages(messages_per_page=32, **options).by_page(), []))


def take(queue, count=1, **options):
    return collect(lambda: poll(queue, **options), count)


def texts(messages):
    return [message.content for message in messages]


def count(queue):
    return queue.get_queue_properties().approximate_message_count


def test_quick_start(cluster):
    address, name = cluster.nodes[1]["azure"], f"quickstart-{uuid.uuid4()}"
    queue = QueueClient.from_connection_string(f"AccountName=any;AccountKey=YW55;QueueEndpoint=http://{address}/any", name)
    queue.create_queue()
    queue.send_message("first")
    queue.send_message("second")
    saved = queue.send_message("third")
    assert texts(queue.peek_messages(max_messages=5)) == ["first", "second", "third"]
    queue.update_message(saved, pop_receipt=saved.pop_receipt, content="third, updated")
    assert count(queue) == 3
    received = []
    for page in queue.receive_messages(max_messages=5).by_page():
        for message in page:
            received.append(message)
            queue.delete_message(message)
    assert (texts(received), received[2].id, count(queue)) == (["first", "second", "third, updated"], saved.id, 0)
    queue.delete_queue()
    with fails("QueueNotFound"):
        queue.send_message("late")


def test_text_survives_up_to_its_limit(service):
    queue, sent = create(service), [" <a>&amp;\"'\r\n🦀 ", "&" * (64 << 10), ""]
    for text in sent:
        queue.send_message(text)
    assert [it or "" for it in texts(take(queue, 3))] == sent
    with fails("RequestBodyTooLarge"):
        queue.send_message("a" * ((64 << 10) + 1))
    with fails("OutOfRangeQueryParameterValue"):
        queue.receive_message(visibility_timeout=43_201)


def test_delayed_message_appears_and_expired_one_does_not(service):
    queue, started = create(service), time.monotonic()
    queue.send_message("expires", time_to_live=1)
    forever = queue.send_message("delayed", visibility_timeout=2, time_to_live=-1)
    hidden = queue.send_message("hidden", visibility_timeout=600)
    assert (forever.expires_on.year, hidden.expires_on - hidden.inserted_on) == (9999, timedelta(days=7))
    collect(lambda: [it for it in queue.peek_messages(32) if it.content == "delayed"], 1)
    assert time.monotonic() - started >= 2 and texts(poll(queue)) == ["delayed"]
    queue.delete_message(hidden)
    assert count(queue) == 1
    queue.clear_messages()
    assert count(queue) == 0
    with fails("InvalidQueryParameterValue"):
        queue.send_message("never visible", visibility_timeout=5, time_to_live=5)


def test_only_the_latest_receipt_deletes_a_message(service):
    queue = create(service)
    put = queue.send_message("a")
    (first,) = take(queue, visibility_timeout=1)
    (second,) = take(queue, visibility_timeout=600)
    assert (first.dequeue_count, second.dequeue_count, queue.peek_messages()) == (1, 2, [])
    for outdated in [put, first]:
        with fails("PopReceiptMismatch"):
            queue.delete_message(outdated)
        with fails("PopReceiptMismatch"):
            queue.update_message(outdated, content="b")
    queue.delete_message(queue.update_message(second, visibility_timeout=0))
    with fails("MessageNotFound"):
        queue.delete_message(second)
    assert count(queue) == 0


def test_update_keeps_the_id_the_times_and_the_count(service):
    queue = create(service)
    put = queue.send_message("step 1")
    (message,) = take(queue)
    message = queue.update_message(message, visibility_timeout=600)
    message = queue.update_message(message, content="step 2", visibility_timeout=2 * 86_400)
    assert (poll(queue), count(queue)) == ([], 1)
    queue.update_message(message.id, message.pop_receipt, visibility_timeout=0)
    (message,) = take(queue)
    assert (message.id, message.content, message.dequeue_count) == (put.id, "step 2", 2)
    assert message.inserted_on == put.inserted_on and abs(message.expires_on - put.expires_on) < timedelta(seconds=5)


def test_queues_have_metadata_and_pages(service):
    queue = create(service, metadata={"a_1": "x: <y>"})
    names = [queue.queue_name, service.create_queue(f"{queue.queue_name}-2").queue_name]
    with fails("QueueAlreadyExists"):
        queue.create_queue()
    pages = service.list_queues(names[0], include_metadata=True, results_per_page=1).by_page()
    assert [[(it.name, it.metadata or {}) for it in page] for page in pages] == [[(names[0], {"a_1": "x: <y>"})], [(names[1], {})]]
    queue.set_queue_metadata({"b": "2"})
    assert queue.get_queue_properties().metadata == {"b": "2"}
    with fails("InvalidResourceName"):
        service.create_queue("Upper")
    assert queue.get_queue_access_policy() == {}


def test_one_response_has_the_records_of_all_partitions(cluster, name):
    run(cluster, f"topic create {name} --partitions 3")
    run(cluster, f"queue create {name} --set dedup.window=1min")
    client, values = Client(cluster.nodes[1]["azure"], name), [b"\xff", b"a", b"b"]
    for partition, value in enumerate(values):
        produce(cluster, name, value, partition=partition, headers={"message-id": f"id/{partition} ?"})
    peeked = client.queue.peek_messages(32)
    assert [it.id for it in peeked] == ["id/0 ?", "id/1 ?", "id/2 ?"]
    assert sorted(it["body"] for it in client.receive(32)) == sorted(values)
    # The queue would skip the new record as a duplicate.
    with fails("InvalidInput"):
        client.queue.update_message(client.queue.send_message("old"), content="new")
    assert texts(take(client.queue)) == ["old"]


def request(cluster, method, path, headers={}):
    """Returns the status and the error code of a request that no SDK has made."""
    connection = HTTPConnection(cluster.nodes[1]["azure"], timeout=30)
    connection.request(method, path, headers={"x-ms-version": "2025-01-05"} | headers)
    with closing(connection), connection.getresponse() as response:
        return response.status, response.getheader("x-ms-error-code")


def test_update_does_not_store_a_key_again(cluster, service):
    queue = create(service)
    produce(cluster, queue.queue_name, b"old", key="k")
    (message,) = take(queue)
    with fails("InvalidInput"):
        queue.update_message(message, visibility_timeout=86_400)
    queue.delete_message(queue.update_message(message, visibility_timeout=600))
    assert count(queue) == 0


def test_page_cannot_read_after_dns_rebinding(cluster):
    list_queues = lambda headers: request(cluster, "GET", "/any?comp=list", headers)[0]
    assert list_queues({"Host": "duramen.example:10001"}) == 200
    for browser in [{"User-Agent": "Mozilla/5.0"}, {"User-Agent": "replaced", "Accept-Language": "en"}]:
        assert list_queues({"Host": "evil.example:10001"} | browser) == 403


def test_clearing_without_an_account_deletes_no_queue(cluster, service):
    queue, bystander = create(service), service.create_queue("messages")
    assert request(cluster, "DELETE", f"/{queue.queue_name}/messages") == (400, "InvalidUri")
    bystander.delete_queue()


def test_half_deleted_queue_must_be_deleted_before_it_is_created(cluster, service):
    queue = create(service)
    run(cluster, f"topic delete {queue.queue_name} --yes")
    with fails("QueueBeingDeleted"):
        queue.create_queue()
    queue.delete_queue()
    queue.create_queue()
    queue.send_message("a")


def test_messages_and_receipts_survive_a_killed_leader():
    cluster = Cluster(3)
    try:
        queue = create(connect(cluster.nodes[1]["azure"]))
        ids = [queue.send_message(str(it)).id for it in range(10)]
        held = queue.receive_message(visibility_timeout=600)
        queue = connect(kill_leader(cluster, queue.queue_name)["azure"]).get_queue_client(queue.queue_name)
        ids += [queue.send_message(str(it)).id for it in range(10, 20)]
        queue.delete_message(held)
        assert [it.id for it in [held, *take(queue, 19, visibility_timeout=600)]] == ids
    finally:
        cluster.stop()


def test_secured_cluster_verifies_signatures_tokens_and_permissions(tmp_path):
    cluster = Cluster(1, "--secure")
    try:
        address, ca = cluster.nodes[1]["azure"], cluster.ready["ca"]
        run(cluster, "user create shop --no-password")
        run(cluster, "acl add --for shop --allow create,read --queue q- --prefixed")
        run(cluster, "acl add --for shop --allow create,read,write --topic q- --prefixed")
        id, key = create_key(cluster, "shop", tmp_path / "key")
        login = lambda key: connect(address, (id, base64.b64encode(key.encode()).decode()), ca, attempts=1)
        queue = create(login(key), metadata={"a1": "digit", "a_": "underscore", "ab": "letter"})
        queue.send_message("a", time_to_live=-1)
        (message,) = take(queue)
        with fails("AuthorizationPermissionMismatch"):
            queue.update_message(message, content="b")
        queue.delete_message(queue.update_message(message, visibility_timeout=60))
        assert count(queue) == 0
        with fails("AuthenticationFailed"):
            create(login("wrong"))

        class Token:
            def get_token(self, *_, **__):
                return AccessToken(Path(cluster.ready["token_file"]).read_text().strip(), int(time.time()) + 3600)

        QueueServiceClient(f"https://{address}/any", Token(), connection_verify=ca).delete_queue(queue.queue_name)
    finally:
        cluster.stop()
