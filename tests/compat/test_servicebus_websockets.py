"""AMQP over WebSockets, with the official client for Service Bus and with plain WebSockets."""

from contextlib import closing

import pytest
import websocket
from azure.servicebus import ServiceBusMessage, TransportType
from azure.servicebus.exceptions import ServiceBusAuthenticationError, ServiceBusAuthorizationError
from servicebus_helpers import receive, send, texts, without_client_pauses  # noqa: F401
from test_servicebus_guards import cluster, payments, root, shop, topic  # noqa: F401

pytestmark = pytest.mark.timeout(90)
HEADER = b"AMQP\0\1\0\0"
OVER_WEBSOCKETS = {"transport_type": TransportType.AmqpOverWebsocket}


def open_socket(cluster, subprotocols=("amqp",), **options):  # noqa: F811
    url = f"wss://{cluster.nodes[1]['amqp']}/$servicebus/websocket"
    return closing(websocket.create_connection(url, 30, subprotocols=list(subprotocols), sslopt={"ca_certs": cluster.ready["ca"]}, **options))


def test_large_and_many_messages_pass_both_ways(root, payments):  # noqa: F811
    bodies = ["x" * 1_000_000, *map(str, range(200))]
    with root.connect(**OVER_WEBSOCKETS) as client:
        send(client, payments, bodies[0], [ServiceBusMessage(it) for it in bodies[1:]])
        with client.get_queue_receiver(payments) as receiver:
            messages = receive(receiver, len(bodies))
            receiver.complete_message(messages[0])
    assert texts(messages) == bodies
    assert texts(root.messages(payments)) == bodies[1:]


def test_login_and_permissions_apply(shop, payments):  # noqa: F811
    with shop.connect(**OVER_WEBSOCKETS) as client, pytest.raises((ServiceBusAuthenticationError, ServiceBusAuthorizationError)):
        send(client, payments, "forged")


@pytest.mark.parametrize("protocol", ["amqp", "AMQPWSB10"])
def test_header_may_span_messages(cluster, protocol):  # noqa: F811
    with open_socket(cluster, ["chat", protocol]) as socket:
        assert socket.subprotocol.lower() == protocol.lower()
        socket.send_binary(HEADER[:3])
        socket.ping("alive")
        assert socket.recv_data(control_frame=True) == (websocket.ABNF.OPCODE_PONG, b"alive")
        socket.send_binary(HEADER[3:])
        assert socket.recv() == HEADER


@pytest.mark.parametrize(
    ("options", "status"),
    [({"subprotocols": ["chat"]}, 400), ({"origin": "https://shop.example"}, 403), ({"header": {"User-Agent": "Mozilla/5.0"}}, 403)],
)
def test_browsers_and_other_subprotocols_are_refused(cluster, options, status):  # noqa: F811
    with pytest.raises(websocket.WebSocketBadStatusException) as refusal:
        open_socket(cluster, **options)
    assert refusal.value.status_code == status


def test_other_protocol_closes_the_websocket(cluster):  # noqa: F811
    with open_socket(cluster) as socket:
        socket.send_binary(b"AMQP\0\0\x09\1")
        assert socket.recv_data()[0] == websocket.ABNF.OPCODE_CLOSE


def test_oversized_websocket_message_closes_the_connection(cluster):  # noqa: F811
    with open_socket(cluster) as socket:
        # Only the head of a binary frame with 256 KiB and one byte.
        socket.sock.sendall(b"\x82\xff" + (256 * 1024 + 1).to_bytes(8) + bytes(4))
        with pytest.raises(websocket.WebSocketConnectionClosedException):
            while True:
                socket.recv()
