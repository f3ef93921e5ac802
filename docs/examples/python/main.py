"""Sends three messages with the official gRPC SDK, and consumes them."""

import os
import secrets
import sys
import time

import rocketmq  # type: ignore  # The SDK has no type annotations.

# The gRPC port of any node; there is no proxy.
ENDPOINT = os.environ.get("ROCKETMQ_ENDPOINT", "127.0.0.1:8081")
# The default timeout of 3 s is too short on a busy machine.
CONFIG = rocketmq.ClientConfiguration(ENDPOINT, rocketmq.Credentials(), request_timeout=30)
TOPIC = "python-orders"
GROUP = "python-billing"


def send(orders: list[str]) -> None:
    producer = rocketmq.Producer(CONFIG, [TOPIC])
    producer.startup()
    try:
        for order in orders:
            message = rocketmq.Message()
            message.topic = TOPIC
            message.body = order.encode()
            # The console and `flotilla message find` find a message by its key.
            message.keys = order
            # Returns once a quorum of replicas has fsynced the message.
            producer.send(message)
            print("plain: sent", order)
    finally:
        producer.shutdown()


def consume(pending: set[str]) -> None:
    """Returns when the pending orders have arrived. A real consumer keeps running."""
    consumer = rocketmq.SimpleConsumer(CONFIG, GROUP, {TOPIC: rocketmq.FilterExpression("*")}, await_duration=5)
    consumer.startup()
    deadline = time.monotonic() + 120
    try:
        while pending:
            if time.monotonic() > deadline:
                sys.exit(f"{pending} did not arrive within 120 s; check `flotilla consumer-group describe {GROUP}`")
            # A message that is not acknowledged within 30 s is delivered again.
            for message in consumer.receive(max_message_num=16, invisible_duration=30):
                order = message.body.decode()
                print("plain: received", order)
                # Acknowledge after the work, so that a crash repeats the message instead of losing it.
                consumer.ack(message)
                pending.discard(order)
    finally:
        consumer.shutdown()


def main() -> None:
    orders = [f"order-{secrets.token_hex(4)}" for _ in range(3)]
    send(orders)
    consume(set(orders))


if __name__ == "__main__":
    try:
        main()
    except Exception as error:  # The SDK raises no narrower type.
        raise SystemExit(f"The example failed. Is a cluster running at {ENDPOINT}? {error!r}") from error
