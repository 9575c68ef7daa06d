"""Checks and encodes the values that users pass."""

import dataclasses
import json
from datetime import date, time, timedelta
from decimal import Decimal
from uuid import UUID

from .v1 import store_pb as pb

Seconds = float | timedelta
Key = str | int | UUID | None


def seconds(name: str, value: Seconds, least: float = 0, most: float = 100 * 365 * 86400) -> float:
    number = value.total_seconds() if isinstance(value, timedelta) else value
    if not isinstance(number, int | float) or not least <= number <= most:  # also NaN
        raise ValueError(f"{name} must be a timedelta or a number, between {least} and {most} seconds, not {value!r}")
    return number


def count(name: str, value: int, least: int = 1, most: int = 2**31 - 1) -> int:
    if not isinstance(value, int) or not least <= value <= most:
        raise ValueError(f"{name} must be an int between {least} and {most}, not {value!r}")
    return int(value)


def flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"{name} must be True or False, not {value!r}")
    return value


def text(name: str, value: Key) -> str:
    if isinstance(value, str):
        return value.encode().decode()  # refuses surrogates, and takes the value of an enum
    if not isinstance(value, int | UUID | None):
        raise TypeError(f"{name} must be a str, an int or a UUID, not {type(value).__name__}")
    return "" if value is None else str(value)


def scope(tenant: Key, event_store: str | None) -> pb.Scope:
    """Names one queue. Without a namespace, a scope would mean all tenants."""
    return pb.Scope(namespace=text("tenant", tenant) or "default", event_store=text("event_store", event_store) or "default")


def to_json(payload: object) -> str:
    return text("payload", json.dumps(payload, ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_to_plain))


def _to_plain(value: object) -> object:
    """Returns the form in a payload of a value that JSON lacks."""
    if isinstance(value, UUID | Decimal):
        return str(value)
    if isinstance(value, date | time):  # also a datetime
        return value.isoformat()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if dump := getattr(type(value), "model_dump", None):  # pydantic, which validates by alias
        return dump(value, mode="json", by_alias=True, round_trip=True)
    raise TypeError(f"a payload can't have a value of the type {type(value).__name__}")
