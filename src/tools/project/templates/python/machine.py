"""A replicated counter. A command is a number in JSON that is added to the sum, and the reply is the new sum.

A query is `null`, and its reply is the sum. zraft runs the same commands in the same order on every replica, and all
replicas must reach the same state. So use only the state and the arguments of the call. To refuse a command, return
`Err`; an exception ends the instance.
"""

import json
from typing import List, Optional

import wit_world
import wit_world.exports.machine as resources
from componentize_py_types import Err, Ok
from wit_world.imports.types import Answer, Command, Origin, Outcome

# Names the format of the state in snapshots. Change it when an older snapshot would be misread.
VERSION = "counter 1"

# The sum must fit into a signed integer of 64 bits, like in the other languages.
MIN, MAX = -(2**63), 2**63 - 1

count = 0


class Machine(wit_world.exports.Machine):
    def version(self) -> str:
        return VERSION

    def init(self, config: bytes) -> None:
        if config:
            raise Err("the counter takes no config")

    def apply(self, commands: List[Command]) -> List[Outcome]:
        return [apply(command) for command in commands]

    def query(self, request: bytes) -> Answer:
        if request != b"null":
            return Answer(Err("malformed query: it must be null"), [])
        return Answer(Ok(encode(count)), [])

    def expire_session(self, index: int, time_ms: int, session: int) -> List[bytes]:
        # The counter has no ephemeral data.
        return []

    def snapshot(self) -> resources.SnapshotReader:
        return SnapshotReader()

    def restore(self, origin: Origin) -> resources.SnapshotWriter:
        if origin.version != VERSION:
            raise Err(f"the snapshot's format is '{origin.version}' and this backend reads '{VERSION}'")
        return SnapshotWriter()


class SnapshotReader(resources.SnapshotReader):
    def __init__(self) -> None:
        # Equal states must give equal bytes.
        self.rest = memoryview(encode(count))

    def next(self, max_bytes: int) -> Optional[bytes]:
        # A slice of a memoryview is no copy.
        chunk, self.rest = self.rest[:max_bytes], self.rest[max_bytes:]
        return bytes(chunk) or None


class SnapshotWriter(resources.SnapshotWriter):
    def __init__(self) -> None:
        self.chunks: List[bytes] = []

    def write(self, chunk: bytes) -> None:
        self.chunks.append(chunk)

    @classmethod
    def finish(cls, writer: "SnapshotWriter") -> None:
        global count
        data = b"".join(writer.chunks)
        # Free the chunks first, so that the state can use their memory.
        writer.chunks.clear()
        restored = decode(data)
        if restored is None:
            raise Err("the snapshot is not a number")
        count = restored


def apply(command: Command) -> Outcome:
    global count
    by = decode(command.data)
    if by is None:
        return Outcome(Err("malformed command: it must be a whole number"), [])
    if not MIN <= count + by <= MAX:
        return Outcome(Err("the counter is full"), [])
    count += by
    return Outcome(Ok(encode(count)), [])


def encode(number: int) -> bytes:
    return str(number).encode()


def decode(data: bytes) -> Optional[int]:
    """Returns a whole number of 64 bits, or None. Must not raise, whatever a client sends."""
    try:
        # Decode here: json would guess the encoding of bytes, and the component has codecs for UTF-8 only.
        number = json.loads(data.decode())
    except (ValueError, RecursionError):
        return None
    return number if type(number) is int and MIN <= number <= MAX else None
