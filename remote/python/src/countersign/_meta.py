"""The metadata of a job. It travels as a query string."""

import logging
from collections.abc import Mapping
from urllib.parse import parse_qsl, urlencode

from ._values import Key, text

MAX_BYTES = 256

Meta = Mapping[str, Key]

_ANY_BYTES = "surrogateescape"


def decode_meta(query: str) -> dict[str, str]:
    return dict(parse_qsl(query, errors=_ANY_BYTES))


def check_meta(given: Meta | None) -> Meta:
    if given is not None and (not isinstance(given, Mapping) or not all(isinstance(key, str) for key in given)):
        raise TypeError("meta must be a mapping whose keys are of the type str")
    return given or {}


def encode_meta(inherited: str, own: Meta | None) -> str:
    """Sets a job's own values in those that it inherits. One that does not fit removes its key, as an empty one does."""
    if not (own := check_meta(own)):
        return inherited
    values = {_to_bytes(key): _to_bytes(value) for key, value in decode_meta(inherited).items()}
    for name in own:
        values.pop(_to_bytes(name), None)
    room = MAX_BYTES - sum(len(key) + len(value) for key, value in values.items())
    for name, given in own.items():
        key = _to_bytes(name)
        value = _to_bytes(given if isinstance(given, str) else text(f"meta[{name!r}]", given))
        if value and len(key) + len(value) > room:
            logging.getLogger("countersign").warning("meta[%r] is left out, because all values have only %d bytes", name[:64], MAX_BYTES)
        elif value:
            values[key] = value
            room -= len(key) + len(value)
    return urlencode(values)


def _to_bytes(value: str) -> bytes:
    return value.encode(errors=_ANY_BYTES)
