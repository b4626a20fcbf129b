"""The run-time part of the clients from `zraft generate python --native`. Programs need only `Ok` and `Err`."""

from zraft_client.typed._codecs import (
    BOOL,
    BYTES,
    FLOAT,
    INT,
    NOTHING,
    STR,
    Err,
    List,
    Ok,
    Option,
    Record,
    Tuple,
    Variant,
    result,
)
from zraft_client.typed._service import AsyncService, Service
from zraft_client.typed._signature import Signature

__all__ = [
    "BOOL",
    "BYTES",
    "FLOAT",
    "INT",
    "NOTHING",
    "STR",
    "AsyncService",
    "Err",
    "List",
    "Ok",
    "Option",
    "Record",
    "Service",
    "Signature",
    "Tuple",
    "Variant",
    "result",
]
