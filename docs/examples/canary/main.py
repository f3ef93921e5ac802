"""Canary consumption: a new version of a service handles the marked messages, and the old version all others."""

import os
import secrets
import sys
import time

import rocketmq  # type: ignore  # The SDK has no type annotations.
from rocketmq.grpc_protocol import FilterType  # type: ignore

ENDPOINT = os.environ.get("ROCKETMQ_ENDPOINT", "127.0.0.1:8081")
# The default timeout of 3 s is too short on a busy machine.
CONFIG = rocketmq.ClientConfiguration(ENDPOINT, rocketmq.Credentials(), request_timeout=30)
TOPIC = "canary-orders"

# Each version needs its own group: members of one group share its offsets, so each would skip the other's messages.
# Every message must match exactly one filter. `lane <> 'canary'` alone would miss messages without the property.
STABLE_GROUP, STABLE_FILTER = "billing-stable", "lane IS NULL OR lane <> 'canary'"
CANARY_GROUP, CANARY_FILTER = "billing-canary", "lane = 'canary'"


def send(lanes: dict[str, str | None]) -> None:
    producer = rocketmq.Producer(CONFIG, [TOPIC])
    producer.startup()
    try:
        for order, lane in lanes.items():
            message = rocketmq.Message()
            message.topic = TOPIC
            message.body = order.encode()
            if lane:
                message.add_property("lane", lane)
            producer.send(message)
            print("canary: sent", order, "lane", lane or "unset")
    finally:
        producer.shutdown()


def consume(group: str, sql: str, pending: set[str]) -> None:
    """Returns when the pending orders have arrived. A real consumer keeps running."""
    # The broker applies the filter, so a group never receives the other's messages.
    subscription = {TOPIC: rocketmq.FilterExpression(sql, FilterType.SQL)}
    consumer = rocketmq.SimpleConsumer(CONFIG, group, subscription, await_duration=5)
    consumer.startup()
    deadline = time.monotonic() + 120
    try:
        while pending:
            if time.monotonic() > deadline:
                sys.exit(f"{pending} did not arrive within 120 s; check `flotilla consumer-group describe {group}`")
            for message in consumer.receive(max_message_num=16, invisible_duration=30):
                order = message.body.decode()
                print("canary:", group, "received", order)
                consumer.ack(message)
                pending.discard(order)
    finally:
        consumer.shutdown()


def main() -> None:
    # A real producer chooses by customer or by a request header. Producers that know nothing of the canary set no lane.
    lanes = {f"order-{secrets.token_hex(4)}": lane for lane in ["stable", "canary", None, "canary", "stable"]}
    send(lanes)
    marked = {order for order, lane in lanes.items() if lane == "canary"}
    consume(STABLE_GROUP, STABLE_FILTER, lanes.keys() - marked)
    consume(CANARY_GROUP, CANARY_FILTER, marked)


if __name__ == "__main__":
    try:
        main()
    except Exception as error:  # The SDK raises no narrower type.
        raise SystemExit(f"The example failed. Is a cluster running at {ENDPOINT}? {error!r}") from error
