"""What a worker logs and stores of the errors of real HTTP clients."""

import asyncio
import http.server
import logging
import secrets
import threading
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from typing import cast

import aiohttp
import httpx
import pytest
import requests
import urllib3
from support import HANG, Server, working

import countersign
from countersign import Job, Worker

SECRET = secrets.token_hex(8)  # not a literal, because a traceback quotes the source
LINK = "https://docs.example/errors/17?lang=en"
HEADERS = {"X-Api-Key": SECRET, "X-Signature": f"""it's "quoted" )> {SECRET}"""}

Client = Callable[[str, Mapping[str, str]], None]


class Provider(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path.startswith("/hang-up"):
            return
        if self.path.startswith("/cut-off"):
            self.wfile.write(f"HTTP/1.1 200 OK\r\nSet-Cookie: session={SECRET}\r\n".encode())
            return
        self.send_response(302 if self.path.startswith("/moved") else 403)
        self.send_header("Location", f"/hooks?signature={SECRET}")
        self.send_header("Set-Cookie", f"session={SECRET}")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_CONNECT(self) -> None:
        """Is a proxy that opens the tunnel, and hangs up."""
        self.send_response(200)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture(scope="module")
def origin() -> Iterator[str]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Provider) as provider:
        threading.Thread(target=provider.serve_forever, args=[0.02], daemon=True).start()
        yield f"http://127.0.0.1:{provider.server_port}"
        provider.shutdown()


def with_requests(url: str, headers: Mapping[str, str] = HEADERS) -> None:
    with requests.Session() as session:
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=1))
        session.get(url, params={"key": SECRET}, headers=headers, timeout=HANG).raise_for_status()


def with_httpx(url: str, headers: Mapping[str, str] = HEADERS) -> None:
    httpx.get(url, headers=headers, timeout=HANG).raise_for_status()


def with_aiohttp(url: str, headers: Mapping[str, str] = HEADERS) -> None:
    async def get() -> None:
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            await session.get(url, params={"key": SECRET}, headers=headers)

    asyncio.run(get())


def with_urllib3(url: str, headers: Mapping[str, str] = HEADERS) -> None:
    with urllib3.PoolManager() as pool:
        pool.request("GET", url, headers=headers, retries=urllib3.Retry(1, status_forcelist=[403]))


def with_urllib(url: str, headers: Mapping[str, str] = HEADERS) -> None:
    try:
        urllib.request.urlopen(urllib.request.Request(url, headers=dict(headers)), timeout=HANG).close()
    except urllib.error.HTTPError as error:
        error.close()
        raise


def catch(call: Callable[[], None]) -> Exception:
    with pytest.raises(Exception) as caught:
        call()
    return caught.value


def throw(error: Exception) -> None:
    raise error


@pytest.fixture
def fail(server: Server, worker: Worker, kind: str, caplog: pytest.LogCaptureFixture) -> Iterator[Callable[[Callable[[], None]], str]]:
    """Runs a function as a job that fails, checks that the secret is kept nowhere, and returns the stored error."""
    calls: list[Callable[[], None]] = []

    @worker.job(kind, attempts=1)
    def handle(job: Job) -> None:
        calls[job.payload]()

    def run(call: Callable[[], None]) -> str:
        number = len(calls)
        calls.append(call)
        server.client.record(kind, number, id=str(number))
        stored = server.ended(kind, str(number)).last_error
        assert stored
        assert SECRET not in stored
        return stored

    with working(worker):
        yield run
    records = [record for record in caplog.get_records("call") if record.name == "countersign" and record.exc_info]
    assert records
    for record in records:
        assert record.exc_info
        # The second text is that of a formatter which ignores exc_text.
        for text in (logging.Formatter().format(record), "".join(traceback.format_exception(*record.exc_info))):
            assert SECRET not in text
            assert "in handle" in text


@pytest.mark.parametrize("client", [with_requests, with_httpx, with_aiohttp, with_urllib3, with_urllib])
def test_a_failed_request_keeps_only_its_origin(
    fail: Callable[[Callable[[], None]], str], origin: str, client: Callable[[str], None]
) -> None:
    def copy_text(url: str) -> None:
        try:
            client(url)
        except Exception as error:
            text = f"{error}, see {LINK}"
        raise ValueError(text)

    assert "403" in fail(lambda: client(f"{origin}/hooks/{SECRET}"))
    host = origin.removeprefix("http://")
    urls = [f"{origin}/{path}" for path in (f"hang-up/{SECRET}", f"moved/{SECRET}", f"a b/{SECRET}", f"it's/{SECRET}.", f"?a={SECRET}")]
    for url in [*urls, f"{host}/hooks/{SECRET}", f"/hooks/{SECRET}", f"http://127.0.0.1:port/{SECRET}"]:
        fail(lambda: client(url))  # noqa: B023 - it runs at once
    assert LINK in fail(lambda: copy_text(f"{origin}/hooks/{SECRET}"))


@pytest.mark.parametrize("client", [with_requests, with_httpx, with_aiohttp])
def test_a_repeated_url_is_cut_and_other_links_stay(
    fail: Callable[[Callable[[], None]], str], origin: str, client: Callable[[str], None]
) -> None:
    url = f"{origin}/hooks/{SECRET}".replace("//", f"//ann:{SECRET}@")

    def wrap(outcome: type[Exception]) -> None:
        try:
            client(url)
        except Exception:
            raise outcome(f"calling {url}: see {origin}/help, or the url: {LINK}") from None

    for outcome in (ValueError, countersign.Never, countersign.Discard):
        assert fail(lambda: wrap(outcome)).endswith(f"calling {origin}: see {origin}/help, or the url: {LINK}")  # noqa: B023 - as above


@pytest.mark.parametrize("client", [with_requests, with_httpx, with_urllib3, with_urllib])
def test_a_refused_header_loses_its_value(fail: Callable[[Callable[[], None]], str], origin: str, client: Client) -> None:
    for value in (f"Bearer {SECRET}\n", f"it's {SECRET}\r\n", f"""'"\\' {SECRET}\n"""):
        error = catch(lambda: client(origin, {"X-Api-Key": value}))  # noqa: B023 - it runs at once
        assert fail(lambda: throw(error)).endswith(" [redacted]")  # noqa: B023 - as above
        for copy in (str(error), repr(error), repr([repr(error)])):
            assert fail(lambda: throw(ValueError(f"{copy}, see {LINK}"))).endswith(LINK)  # noqa: B023 - as above
        fail(lambda: throw(ValueError(str(error)[:-1])))  # noqa: B023 - as above


@pytest.mark.parametrize("client", [with_requests, with_aiohttp])
def test_a_header_of_a_wrong_type_loses_its_value(fail: Callable[[Callable[[], None]], str], origin: str, client: Client) -> None:
    def send(value: object) -> str:
        return fail(lambda: client(origin, {"X-Api-Key": cast(str, value)}))

    assert "[redacted]" in send((SECRET,))
    assert "4711" in send(4711)


def test_the_repr_of_an_error_of_aiohttp_loses_headers_and_urls(fail: Callable[[Callable[[], None]], str], origin: str) -> None:
    def list_error(call: Callable[[], None]) -> str:
        errors = [catch(call)]
        stored = fail(lambda: throw(ValueError(f"{errors}, see {LINK}")))
        assert stored.endswith(LINK)
        return stored

    async def get_through_proxy() -> None:
        async with aiohttp.ClientSession(proxy=origin.replace("//", f"//ann:{SECRET}@")) as session:
            await session.get(origin.replace("http", "https"))

    assert "status=403" in list_error(lambda: with_aiohttp(f"{origin}/hooks/{SECRET}"))
    for url in (f"{origin}/moved/{SECRET}", f"{origin}/cut-off", f"/hooks/{SECRET}", f"ftp://127.0.0.1/{SECRET}"):
        list_error(lambda: with_aiohttp(url))  # noqa: B023 - it runs at once
    assert "ConnectionKey" in list_error(lambda: asyncio.run(get_through_proxy()))


def test_a_group_is_stored_with_its_redacted_members(fail: Callable[[Callable[[], None]], str], origin: str) -> None:
    refused = catch(lambda: with_urllib(origin, {"Authorization": f"{SECRET}\n"}))
    forbidden = catch(lambda: with_requests(f"{origin}/hooks/{SECRET}"))
    stored = fail(lambda: throw(ExceptionGroup("outer", [refused, ExceptionGroup("inner", [forbidden])])))
    assert stored == (
        "ExceptionGroup: outer (2 sub-exceptions): [ValueError: Invalid header value [redacted], "
        f"ExceptionGroup: inner (1 sub-exception): [requests.exceptions.HTTPError: 403 Client Error: Forbidden for url: {origin}]]"
    )


def test_own_words_about_headers_stay(fail: Callable[[Callable[[], None]], str]) -> None:
    text = "Invalid header value 'Price' in the sheet, unknown header value: 'Tax', Authorization: Bearer is missing"
    assert fail(lambda: throw(ValueError(text))) == f"ValueError: {text}"


def test_another_exception_is_logged_as_it_is(fail: Callable[[Callable[[], None]], str], caplog: pytest.LogCaptureFixture) -> None:
    class HelpfulError(Exception):
        url = LINK

    error = HelpfulError(f"see {LINK}")

    def refuse() -> None:
        raise error

    assert fail(refuse).endswith(f"see {LINK}")
    assert error in [record.exc_info[1] for record in caplog.records if record.exc_info]


def test_a_token_of_two_lines_is_refused_without_quoting_it(origin: str) -> None:
    for connect in (countersign.Client, countersign.AsyncClient, Worker):
        with pytest.raises(ValueError, match=r"^the token must be one line of printable characters$"):
            connect(origin, token=f"{SECRET}\n{SECRET}\n")
