"""The providers' libraries sign the webhooks that a node takes, and verify those that it pushes."""

import http.client
import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timezone
from typing import Any

import pytest
import stripe
from standardwebhooks.webhooks import Webhook, WebhookVerificationError
from zraft_client import Client

from node import MAX_WAIT_S, SCHEMES, Node, new_secret, until

MAX_BODY_BYTES = 512 << 10

GITHUB_SIGNER = """
import { sign } from "@octokit/webhooks-methods";
import { text } from "node:stream/consumers";
process.stdout.write(await sign(process.argv[1], await text(process.stdin)));
"""


@dataclass(frozen=True)
class Signed:
    """A webhook as a provider sends it."""

    headers: dict[str, str]
    body: str


def sign_standard(delivery: str, body: str, secret: str, time_s: int) -> dict[str, str]:
    signature = Webhook(secret).sign(delivery, datetime.fromtimestamp(time_s, timezone.utc), body)
    return {"Webhook-Id": delivery, "Webhook-Timestamp": str(time_s), "Webhook-Signature": signature}


def sign_stripe(_delivery: str, body: str, secret: str, time_s: int) -> dict[str, str]:
    return {"Stripe-Signature": stripe.WebhookSignature.generate_signature_header(body, secret, time_s)}


def sign_github(delivery: str, body: str, secret: str, _time_s: int) -> dict[str, str]:
    command = ["node", "--input-type=module", "--eval", GITHUB_SIGNER, secret]
    signature = subprocess.check_output(command, input=body.encode(), cwd=os.environ["NODE_PACKAGES"])
    return {"X-GitHub-Delivery": delivery, "X-Hub-Signature-256": signature.decode()}


SIGNERS: dict[str, Callable[[str, str, str, int], dict[str, str]]] = {
    "standard": sign_standard,
    "stripe": sign_stripe,
    "github": sign_github,
}


@pytest.fixture(scope="module")
def client(node: Node) -> Iterator[Client]:
    with node.create("hooks") as created:
        yield created


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_webhook_runs_once_and_only_if_it_is_authentic(node: Node, client: Client, scheme: str) -> None:
    old, new = node.secret(scheme), new_secret()

    def signed(name: str, secret: str = old, age_s: int = 0, size_bytes: int = 0) -> Signed:
        # Only the raw bytes have this signature: no parser would write them again.
        delivery = f"{scheme}-{name}"
        body = f'{{ "data":{{"id": "inner"}},\r\n\t"id" : "{delivery}", "note": "é\\u00e9", "amount": 1.0 }}'
        body += " " * (size_bytes - len(body.encode()))
        return Signed({**SIGNERS[scheme](delivery, body, secret, int(time.time()) - age_s), "X-Event": name}, body)

    def post(webhook: Signed, path: str = f"hooks/webhooks/{scheme}") -> int:
        connection = http.client.HTTPConnection(node.address, timeout=MAX_WAIT_S)
        connection.request("POST", f"/v1/{path}", webhook.body.encode(), webhook.headers)
        with connection.getresponse() as response:
            return response.status

    def handled(name: str) -> Any:
        return until(lambda: client.query("hooks", "delivery", [f"{scheme}-{name}"]))

    def last_index() -> Any:
        return node.json("status", node.peer("hooks"))["peers"][0]["last"]

    # What is refused neither enters the log, nor uses up the ID.
    first, before = signed("first"), last_index()
    forged = [replace(first, body=first.body.replace("1.0", "9.0")), replace(first, headers={}), signed("first", new)]
    if scheme != "github":
        forged += [signed("first", age_s=600), signed("first", age_s=-600)]
    assert [post(webhook) for webhook in forged] == [401] * len(forged)
    elsewhere = [f"hooks/webhooks/{other}" for other in [*SCHEMES, "parcel", "none"] if other != scheme]
    assert {post(first, path) for path in [*elsewhere, f"none/webhooks/{scheme}"]} == {401}
    assert post(signed("first", size_bytes=MAX_BODY_BYTES + 1)) == 413
    assert last_index() == before

    # A provider signs each retry anew.
    assert post(first) == 204
    assert handled("first") == {"body": first.body, "event": "first", "runs": 1}
    assert [post(first), post(signed("first", age_s=60))] == [204, 204]
    largest = signed("largest", size_bytes=MAX_BODY_BYTES)
    assert post(largest) == 204
    assert handled("largest")["body"] == largest.body
    assert handled("first")["runs"] == 1

    node.write_secrets(scheme, new, old)
    with_new, with_old = signed("new", new), signed("old")
    until(lambda: post(with_new) == 204)
    assert post(with_old) == 204
    assert [handled("new")["runs"], handled("old")["runs"]] == [1, 1]
    node.write_secrets(scheme, new)
    until(lambda: post(with_old) == 401)
    assert post(with_new) == 204

    node.run("backup", node.peer("hooks"), "hooks.backup")
    kept = [node.directory / "node.log", node.directory / "hooks.backup", *(node.directory / "data").rglob("*")]
    for path in kept:
        if path.is_file() and path.parent.name != "compiled":
            contents = path.read_bytes()
            assert not any(secret.removeprefix("whsec_")[:12].encode() in contents for secret in [old, new]), path


def test_a_push_is_verified_with_each_of_its_secrets(node: Node, client: Client) -> None:
    def pushed(text: str) -> tuple[bytes, dict[str, str]]:
        client.call("hooks", "note", [1, text])
        node.receiver.settimeout(MAX_WAIT_S)
        with node.receiver.accept()[0] as connection, connection.makefile("rb") as request:
            assert request.readline() == b"POST /events HTTP/1.1\r\n"
            headers = dict(http.client.parse_headers(request).items())
            body = request.read(int(headers["content-length"]))
            connection.sendall(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
        return body, headers

    def verifies(secret: str, body: bytes, headers: dict[str, str]) -> bool:
        try:
            return bool(Webhook(secret).verify(body, headers) == json.loads(body))
        except WebhookVerificationError:
            return False

    old, new = node.secret("receiver"), new_secret()
    node.run(
        "push", "add", node.peer("hooks"), "notes", "--stream", "notes", "--endpoint", "receiver", "--path", "/events"
    )
    body, headers = pushed('é "1"')
    assert Webhook(old).verify(body, headers)["data"] == {"id": 1, "text": 'é "1"'}
    assert not verifies(new, body, headers)
    assert not verifies(old, body + b" ", headers)

    node.write_secrets("receiver", new, old)
    body, headers = until(lambda: message if verifies(new, *(message := pushed("later"))) else None)
    assert verifies(old, body, headers)
