"""Checks and encodes the values that users pass."""

import dataclasses
import json
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import TypeAlias
from uuid import UUID

from protobuf.wkt import Duration

from .v1 import store_pb as pb

Seconds: TypeAlias = float | timedelta
Key: TypeAlias = str | int | UUID

FLOW_PREFIX = "countersign.flow:"
_LONGEST = timedelta(days=100 * 365).total_seconds()


def seconds(name: str, value: Seconds, least: float = 0, most: float = _LONGEST) -> float:
    number = value.total_seconds() if isinstance(value, timedelta) else value
    if isinstance(number, bool) or not isinstance(number, int | float):
        raise TypeError(f"{name} must be a timedelta or a number of seconds, not {value!r}")
    if not least <= number <= most:  # also NaN
        raise ValueError(f"{name} must be between {least:g} and {most:.0f} seconds, not {value!r}")
    return number


def duration(name: str, value: Seconds | None) -> Duration | None:
    return None if value is None else Duration.from_seconds(seconds(name, value))


def count(name: str, value: int, least: int = 1, most: int = 2**31 - 1) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {value!r}")
    if not least <= value <= most:
        raise ValueError(f"{name} must be between {least} and {most}, not {value}")
    return value


def text(name: str, value: Key | None, *, is_required: bool = False) -> str:
    if isinstance(value, bool) or not isinstance(value, Key | None):
        raise TypeError(f"{name} must be a str, an int or a UUID, not {type(value).__name__}")
    if value is None or value == "":
        if is_required:
            raise ValueError(f"{name} is empty")
        return ""
    return value.encode().decode() if isinstance(value, str) else str(value)  # refuses surrogates, and takes the value of an enum


def scope(tenant: Key | None, event_store: str | None) -> pb.Scope:
    """Names one queue. Without a namespace, a scope would mean all tenants."""
    return pb.Scope(namespace=text("tenant", tenant) or "default", event_store=text("event_store", event_store) or "default")


def aware(name: str, value: datetime) -> datetime:
    if not isinstance(value, datetime):
        raise TypeError(f"{name} must be a datetime, not {type(value).__name__}")
    if value.utcoffset() is None:
        raise ValueError(f"{name} has no time zone: use one, as in datetime.now(UTC)")
    return value


def to_json(payload: object) -> str:
    try:
        encoded = json.dumps(payload, ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_simplify)
        encoded.encode()  # refuses surrogates
    except ValueError as error:
        raise ValueError(f"the payload can't be stored as JSON: {error}") from None
    return encoded


def _simplify(value: object) -> object:
    match value:
        case datetime():
            return aware("a datetime in it", value).isoformat()
        case date() | UUID() | Decimal():
            return str(value)
        case Enum():
            return value.value
        case _ if dataclasses.is_dataclass(value) and not isinstance(value, type):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    raise TypeError(f"the payload can't be stored as JSON: it has a value of the type {type(value).__name__}")
