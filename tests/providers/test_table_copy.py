"""A copy in SQLite follows the changes of a table, and must equal the table's export whatever has happened to it."""

import json
import sqlite3
from collections.abc import Iterable
from typing import Any

from zraft_client import Client, CursorExpiredError

from node import COMPONENTS, Node, until

CLUSTER = "shop"

Row = tuple[str, Any, int | None]


class Copy:
    """A consumer as a user would write it: it commits each entry together with its cursor."""

    def __init__(self, node: Node, client: Client) -> None:
        self._node, self._client = node, client
        self._database = sqlite3.connect(node.directory / "copy.sqlite")
        self._database.executescript("""
            PRAGMA synchronous = OFF;
            CREATE TABLE items (key TEXT PRIMARY KEY, value, expires_ms INTEGER);
            CREATE TABLE position (cursor TEXT);
            INSERT INTO position VALUES (NULL);
        """)

    def load(self) -> None:
        """Starts again, from an export."""
        cursor, lines = export(self._node)
        with self._database:
            self._database.execute("DELETE FROM items")
            self._apply(lines, cursor)

    def follow(self, index: int) -> None:
        """Applies the changes up to an entry that has some."""
        [cursor] = self._database.execute("SELECT cursor FROM position").fetchone()
        with self._client.events(CLUSTER, "items", after=cursor) as stream:
            for entry in stream:
                with self._database:
                    self._apply(entry.events, entry.cursor)
                if entry.index >= index:
                    return

    def rows(self) -> list[Row]:
        return sorted(self._database.execute("SELECT key, value, expires_ms FROM items"))

    def _apply(self, lines: Iterable[Any], cursor: str) -> None:
        for line in lines:
            if line.get("deleted"):
                deleted = self._database.execute("DELETE FROM items WHERE key = ?", [line["key"]])
                assert deleted.rowcount == 1, f"{line} was never written, or is repeated"
            else:
                self._database.execute("REPLACE INTO items VALUES (?, ?, ?)", row_of(line))
        self._database.execute("UPDATE position SET cursor = ?", [cursor])


def export(node: Node) -> tuple[str, list[Any]]:
    """Returns the cursor of an export, and its lines."""
    cursor = node.json("data", "export", node.peer(CLUSTER), "items.jsonl", "--table", "items")["cursor"]
    return cursor, [json.loads(line) for line in (node.directory / "items.jsonl").read_text().splitlines()]


def row_of(line: Any) -> Row:
    return line["key"], line["row"]["value"], line.get("expires_ms")


def test_a_copy_equals_the_export_or_is_told_to_start_again(node: Node) -> None:
    client, peer = node.create(CLUSTER), node.peer(CLUSTER)
    copy = Copy(node, client)

    def call(function: str, *arguments: Any) -> None:
        client.call(CLUSTER, function, arguments)

    def mark() -> int:
        return client.call_with_index(CLUSTER, "put-for", ["mark", 0, 3_600_000])[1]

    def check(rows: int, *, starts_again: bool = False) -> None:
        """Catches up, and compares. `rows` does not count the mark."""
        try:
            copy.follow(mark())
            assert not starts_again
        except CursorExpiredError:
            assert starts_again
            copy.load()
            call("put", "after", rows)
            call("remove", "after")
            copy.follow(mark())
        assert copy.rows() == sorted(map(row_of, export(node)[1]))
        assert len(copy.rows()) == rows + 1

    # The cursor of the export neither skips a change nor repeats one.
    node.run("archive", "on", peer)
    call("put-many", "a", 100, None)
    call("remove", "a0")
    copy.load()
    call("remove", "a1")
    call("put", "a2", 2**64 - 1)
    check(98)

    # An import, which adds rows and replaces some.
    lines = [{"table": "items", "key": f"a{number}", "row": {"value": 7}} for number in range(50, 3_050)]
    (node.directory / "import.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    node.run("data", "import", peer, "import.jsonl")
    check(3_048)

    # A mass expiry. Some of its rows were permanent before.
    call("put-many", "brief", 5_000, 1)
    call("put-many", "a30", 50, 1)
    until(lambda: len(export(node)[1]) == 3_048 - 50 + 1)
    check(2_998)

    # An undo of a deletion and of a change.
    node.run("call", peer, "--user", "cleanup", "remove", "a3")
    node.run("call", peer, "--user", "cleanup", "put", "a4", "0")
    check(2_997)
    node.run("archive", "status", peer, "--wait")
    node.run("replay", "archive", "--caller", "cleanup", "--deleted", "undo.jsonl", "--changed")
    node.run("data", "import", peer, "undo.jsonl")
    check(2_998)
    assert {("a3", 3, None), ("a4", 4, None)} <= set(copy.rows())

    # A conversion, after which the values are strings.
    node.run("upgrade", peer, "--service", str(COMPONENTS / "courier-2.wasm"))
    check(2_998, starts_again=True)
    assert ("a3", "3", None) in copy.rows()

    # A restore under the same name, which loses rows that the copy has.
    node.run("backup", peer, "shop.backup")
    call("put-many", "lost", 10, None)
    check(3_008)
    node.run("delete", peer, "--yes")
    node.run("create", peer, "--from", "shop.backup")
    check(2_998, starts_again=True)
