"""The interface `zraft:service/description`: what the cluster knows about a service, and does with its rows."""

import json

from ._codecs import ValueCodec
from ._schema import FunctionSchema, RequestSchema, Schema, StreamSchema, TableSchema, TimerSchema, WebhookSchema
from ._types import model
from ._types.model import Scalar, Type
from ._types.names import wit_name
from .callers import Callers

# Begin the name of a table whose keys an import wants read, and that of a kind of timer whose data it wants read.
_KEYS_PREFIX = "\0zraft:keys\0"
_TIMERS_PREFIX = "\0zraft:timers\0"

# The host prescribes these types with "bytes", which `describe_type` writes as a list.
_HEADERS = {"list": {"tuple": ["string", "string"]}}
_RESPONSE = {"option": {"tuple": ["u16", _HEADERS, "bytes", "bool"]}}
_DELIVERY = {"tuple": ["string", _HEADERS, "bytes"]}


def describe(schema: Schema) -> str:
    """Returns the description in JSON."""
    description = {
        "tables": [_table(table) for table in schema.tables],
        "timers": [_timer(timer) for timer in schema.timers.values()],
        "functions": [_function(function) for function in schema.functions],
        "claims": schema.claims,
        "raw": schema.is_raw,
        "checks-imports": True,
    }
    if schema.migrations:
        description["migrations"] = list(schema.migrations)
    if schema.streams:
        description["streams"] = [_stream(stream) for stream in schema.streams.values()]
    return json.dumps(description, separators=(",", ":"))


def convert(schema: Schema, name: str, values: list[bytes]) -> list[bytes]:
    """Returns stored rows of any version as their table writes them now. Keys and timers are only read."""
    if name.startswith(_TIMERS_PREFIX):
        timer = schema.timers[name.removeprefix(_TIMERS_PREFIX)]
        for data in values:
            timer.data.decode(data)
        return []

    (table,) = (table for table in schema.tables if table.name == name.removeprefix(_KEYS_PREFIX))
    if name.startswith(_KEYS_PREFIX):
        for key in values:
            table.keys.decode(key, 0)
        return []
    return [table.encode(table.decode(row)) for row in values]


def index_keys(schema: Schema, name: str, rows: list[tuple[bytes, bytes]]) -> list[list[bytes]]:
    """Returns the keys that each row has in a computed index. No key has the name of the table or the index."""
    ((table, index),) = ((table, it) for table in schema.tables for it in table.computed_indexes if it.name == name)
    keys = (index.keys_of(table.keys.decode(key, 0), table.decode(row)) for key, row in rows)
    return [[key.removeprefix(index.keys.prefix) for key in of_row] for of_row in keys]


def describe_type(ty: Type, *, is_key: bool = False) -> object:
    """Returns a type as JSON. Keys have no lists."""

    def inner(part: Type) -> object:
        return describe_type(part, is_key=is_key)

    match ty:
        case Scalar.BYTES if not is_key:
            return {"list": "u8"}
        case Scalar():
            return ty.value
        case model.Integer():
            return ty.name
        case model.Option():
            return {"option": inner(ty.inner)}
        case model.List():
            return {"list": inner(ty.item)}
        case model.Tuple():
            return {"tuple": [inner(item) for item in ty.items]}
        case model.Map():
            return {"map": [inner(ty.key), inner(ty.value)]}
        case model.Record():
            fields = [({"name": field.stored_name, "type": inner(field.type)}, field) for field in ty.fields]
            return {"record": [head | _default(ty, field) for head, field in fields]}
        case model.Enumeration():
            return _cases(ty.members)
        case model.Flags():
            return {"list": _cases(ty.members)}
        case model.Variant():
            payloads = [(case, {} if case.payload is None else {"type": inner(case.payload)}) for case in ty.cases]
            return {"variant": [{"name": case.stored_name, **payload} for case, payload in payloads]}
        case model.Converted():
            return inner(ty.base)
        case model.Recursion():
            return "any"


def _cases(members: tuple[model.Member, ...]) -> object:
    return {"variant": [{"name": member.stored_name} for member in members]}


def _default(record: model.Record, field: model.Field) -> dict[str, object]:
    if field.default is None or (isinstance(field.type, model.Option) and field.default() is None):
        return {}
    codec = ValueCodec(field.type, f"the default of {record.cls.__name__}.{field.attribute}")
    return {"default": codec.encode(field.default()).hex()}


def _table(table: TableSchema) -> object:
    return {
        "name": table.name,
        "version": table.version,
        "key": describe_type(table.keys.type, is_key=True),
        "row": describe_type(table.rows.type),
        "indexes": [
            {
                "name": index.name,
                "key": describe_type(index.keys.type, is_key=True),
                "fields": index.fields,
                "unique": index.is_unique,
            }
            for index in table.field_indexes
        ],
        "computed-indexes": [
            {"name": index.name, "key": describe_type(index.keys.type, is_key=True), "version": index.version}
            for index in table.computed_indexes
        ],
        **({} if table.changes is None else {"changes": _callers(table.changes)}),
    }


def _timer(timer: TimerSchema) -> object:
    if isinstance(timer, RequestSchema):
        data = {"tuple": [describe_type(timer.state.type), _RESPONSE]}
        return {"name": timer.name, "data": data, "endpoint": timer.endpoint}
    if isinstance(timer, WebhookSchema):
        return {"name": timer.name, "data": _DELIVERY, "webhook": {"secret": timer.secret, "headers": timer.headers}}
    return {"name": timer.name, "data": describe_type(timer.data.type)}


def _stream(stream: StreamSchema) -> object:
    return {"name": stream.name, "data": describe_type(stream.data.type), "readers": _callers(stream.readers)}


def _function(function: FunctionSchema) -> object:
    kind = "query" if function.is_query else "command"
    described = {"name": wit_name(function.signature.name), "kind": kind, "callers": _callers(function.callers)}
    return described | ({"ephemeral": True} if function.is_ephemeral else {})


def _callers(callers: Callers) -> object:
    if callers.kind != "claim":
        return callers.kind
    return {"claim": {"name": callers.claim, **({"values": callers.values} if callers.values else {})}}
