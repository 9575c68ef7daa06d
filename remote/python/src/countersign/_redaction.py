"""Removes the secrets of failed requests from the errors that a worker logs and stores.

Headers go wherever an HTTP client has quoted them. Any header can be a secret, so they are found by the client's words
around them, and not by their names.

A URL is cut down to its scheme and host. Any other part can be a token, as in a webhook's URL. The rule is that of
Go's package errtext, and has two steps:

1. Find the URLs of failed requests. They are in the attributes of an HTTP client's exception, and after the phrases of
   its message, which is all that is left if the application has copied the text into an error of its own.
2. Replace them in the whole text, because applications often repeat the URL. Other links stay.
"""

import contextlib
import logging
import operator
import re
import traceback
from collections.abc import Iterator
from urllib.parse import unquote, urlsplit

# The exceptions of these packages have the request's URL in `url`. In those of an application, it can be any link.
_CLIENTS = ("aiohttp", "urllib", "urllib3")
_URL_ATTRIBUTES = ("request.url", "response.url", "request_info.real_url")

_QUOTED = r"""\\*(?:'([^'\n]*?)\\*'|"([^"\n]*?)\\*")"""  # by repr, perhaps twice
_BARE = r"""([^\s"]*[^\s"\\.,:;')\]>])"""  # without the punctuation that follows it
_PHRASES = [
    re.compile(phrase)
    for phrase in (
        # requests and urllib3
        r"\b\d{3} (?:Client|Server) Error: .{0,200}? for url: " + _BARE,
        r"(?:Max retries exceeded|foreign host) with url: " + _BARE,
        r"Failed to parse: (?=\w+://)" + _BARE,
        r"No connection adapters were found for " + _QUOTED,
        r"Invalid URL " + _QUOTED + r": No (?:scheme|host) supplied",
        r"No scheme supplied\. Perhaps you meant (\S+)\?",
        # httpx
        r"'\d{3} .{0,200}?' for url " + _QUOTED,
        r"Redirect location: " + _QUOTED,
        # aiohttp
        r"\d, message=.{0,1000}?, url=(?:URL\()?" + _QUOTED,
        r"(?:Connection timeout to host|Can not write request body for) " + _BARE,
        # the repr of aiohttp's errors
        r"(?:RequestInfo\(url|, real_url|, proxy)=URL\(" + _QUOTED,
        r"<ClientResponse\((\S+)\) \[",
        r"<InvalidUrl\w*ClientError ([^\s>]+)",
        r"NonHttpUrl\w*ClientError\((?:URL\()?" + _QUOTED,
        # urllib
        r"(?:unknown url type:|URL can\\*'t contain control characters\.) " + _QUOTED,
    )
]
_LINK = re.compile(r"\b(?:http|ws)s?://" + _BARE)

# _LITERAL matches the repr of a string or of bytes, also inside another repr, where its quotes have backslashes.
_LITERAL = r"""b?(?P<quote>\\*['"]).*?(?:(?<!\\)(?P=quote)|$)"""
# Each pair is the words of a client, which stay, and the secret after them. A secret can also end with its line, because
# applications truncate texts.
_HEADERS = [
    re.compile(f"({words}){secret}", re.MULTILINE)
    for words, secret in (
        # requests. A number or None is no secret, and then the header's name helps.
        (r"return character\(s\) in header value: ", _LITERAL),
        (r"Header part (?=\(.*?\) from \()(?!\((?:[\d.-]+|None|True|False)\))", r".*?(?= must be of type str or bytes|$)"),
        # httpx, urllib3 and urllib
        (r"(?:Illegal|Invalid) header value (?=b)", _LITERAL),
        # aiohttp
        (r"Cannot serialize non-str key [\w(\[]*?", _LITERAL),
        (r"<CIMultiDictProxy\((?!\))", r""".*?(?:['"](?=\)>)|$)"""),
        (r", raw_headers=\((?=\(b)", r""".*?(?:['"]\),?(?=\), should_close=)|$)"""),
        (r"proxy_auth=BasicAuth\(", r".*?(?=, encoding=|$)"),
    )
]

_MAX_MEMBERS = 10  # of an exception group, in a stored error
_MAX_GROUP_DEPTH = 4


class RedactedError(Exception):
    """Stands in a log record for an exception with a request's URL or headers. Its text is the redacted traceback."""


def describe_error(error: BaseException) -> str:
    """Returns the text that is stored with a job."""
    text = _redact(_format_with_members(error), error)
    return text[:4096].encode(errors="backslashreplace").decode()


def redact_record(record: logging.LogRecord) -> bool:
    """Is a filter for the worker's logger. It leaves an exception alone unless its traceback has something to redact.

    The standard formatter prints `exc_text`. Formatters for JSON and error trackers read `exc_info`, so it replaces both.
    """
    if record.exc_info and (error := record.exc_info[1]) is not None:
        text = "".join(traceback.format_exception(error)).rstrip()
        if (redacted := _redact(text, error)) != text:
            record.exc_info = (RedactedError, RedactedError(redacted), None)
            record.exc_text = redacted
    return True


def _format_with_members(error: BaseException, depth: int = 0) -> str:
    """Lists the members of an exception group, whose own text only counts them."""
    text = "".join(traceback.format_exception_only(error)).strip()
    if not isinstance(error, BaseExceptionGroup) or depth == _MAX_GROUP_DEPTH:
        return text
    members = (_format_with_members(member, depth + 1) for member in error.exceptions[:_MAX_MEMBERS])
    return f"{text}: [{', '.join(members)}]"


def _redact(text: str, error: BaseException) -> str:
    for header in _HEADERS:
        text = header.sub(r"\1[redacted]", text)
    return _cut_urls(text, error)


def _cut_urls(text: str, error: BaseException) -> str:
    urls = {url for part in _walk(error) for url in _find_urls(part)} | set(_find_urls_in(text))
    # One pass finds each URL as the client has written it, even if it is malformed or only a path.
    exact = sorted((url for url in urls if re.search(r"[/?@].", url)), key=len, reverse=True)
    if exact:
        pattern = r"(?<![\w/.-])(?:" + "|".join(map(re.escape, exact)) + r")(?![\w/%~#&=-]|[.?]\w)"
        text = re.sub(pattern, lambda match: _cut_to_origin(match[0]), text)
    # The application can have another spelling, because clients add parameters, escape the path and remove the password.
    endpoints = {_identify_endpoint(url) for url in urls} - {None}
    return _LINK.sub(lambda match: _cut_to_origin(match[0]) if _identify_endpoint(match[0]) in endpoints else match[0], text)


def _walk(error: BaseException) -> list[BaseException]:
    """Returns an error with all that it wraps, also after `raise … from None`."""
    found = {id(error): error}
    pending = [error]
    while pending:
        current = pending.pop()
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        arguments = current.args if isinstance(current.args, tuple) else ()  # a dataclass can have a field of that name
        for inner in (current.__cause__, current.__context__, *arguments, *members):
            if isinstance(inner, BaseException) and id(inner) not in found:
                found[id(inner)] = inner
                pending.append(inner)
    return list(found.values())


def _find_urls(error: BaseException) -> list[str]:
    is_of_client = str(type(error).__module__).partition(".")[0] in _CLIENTS
    urls: list[str] = []
    # An attribute can be missing, or a property that raises. So can __str__.
    for name in (*_URL_ATTRIBUTES, "url") if is_of_client else _URL_ATTRIBUTES:
        with contextlib.suppress(Exception):
            urls.append(str(operator.attrgetter(name)(error)))
    for name in ("response.history", "history"):  # the responses that were redirects
        with contextlib.suppress(Exception):
            urls.extend(str(response.url) for response in operator.attrgetter(name)(error))
    with contextlib.suppress(Exception):
        is_only_url = is_of_client and type(error).__name__.startswith("NonHttpUrl")  # aiohttp has no phrase for these
        urls.extend([str(error)] if is_only_url else _find_urls_in(str(error)))
    return urls


def _find_urls_in(text: str) -> Iterator[str]:
    for phrase in _PHRASES:
        for match in phrase.finditer(text):
            yield from filter(None, match.groups())


def _cut_to_origin(url: str) -> str:
    origin = re.match(r"(\w+://)(?:[^/?#]*@)?([\w.-]+|\[[\w:.%]+\])(:\d+)?(?:[/?#]|$)", url)
    return "".join(origin.groups("")) if origin else "[redacted]"


def _identify_endpoint(url: str) -> tuple[str, str] | None:
    """Returns the host and the path, or None if there is no host."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return None
    return (parts.hostname, unquote(parts.path).rstrip("/")) if parts.hostname else None
