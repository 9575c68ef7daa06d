import os
import secrets
import threading
from collections.abc import Iterator

import psycopg
import pytest
from support import TOKEN, Proxy, Server, serve

import countersign


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    folder = tmp_path_factory.mktemp("sqlite")
    with serve(folder, str(folder / "shop.db")) as server:
        yield server


@pytest.fixture(scope="session")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Has a database of its own, so that the store can be in the default schema."""
    dsn = os.environ["COUNTERSIGN_TEST_POSTGRES_DSN"]
    name = f"python_{secrets.token_hex(6)}"
    address, mark, query = dsn.partition("?")
    with psycopg.connect(dsn, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name}")
        try:
            with serve(tmp_path_factory.mktemp("postgres"), f"{address.rpartition('/')[0]}/{name}{mark}{query}") as server:
                yield server
        finally:
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def kind() -> str:
    """Keeps the jobs of a test apart from those of the others."""
    return f"kind-{secrets.token_hex(6)}"


@pytest.fixture
def worker(server: Server) -> countersign.Worker:
    return countersign.Worker(server.url, token=TOKEN, stop_timeout=0)


@pytest.fixture
def proxy(server: Server) -> Iterator[Proxy]:
    with Proxy(server.url) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.02], daemon=True).start()
        yield proxy
        proxy.shutdown()
