"""Installs the package as users do, and runs the code of the README, the guide and the examples."""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest
import urllib3
from support import HANG, ROOT, TOKEN, Server, read_line, running

from countersign.v1 import store_pb as pb

PACKAGE = ROOT / "remote/python"
PIP = [sys.executable, "-m", "pip"]
ADDRESS = "http://127.0.0.1:7411"


def blocks(page: Path, language: str) -> list[str]:
    return re.findall(f"```{language}\n(.*?)```", page.read_text(), re.DOTALL)


@pytest.fixture
def as_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONPATH", raising=False)
    for name in ("PYTHONUNBUFFERED", "PIP_QUIET", "PIP_DISABLE_PIP_VERSION_CHECK"):
        monkeypatch.setenv(name, "1")
    monkeypatch.setenv("PIP_COMPILE", "0")


def run_readme(server: Server, python: str, **variables: str) -> None:
    example = blocks(PACKAGE / "README.md", "python")[0].replace(ADDRESS, server.url)
    with running([python, "-c", example], COUNTERSIGN_TOKEN=TOKEN, **variables) as process:
        assert read_line(process) == "Hello, Ada"
        process.terminate()
        assert process.wait(HANG) == 0


@pytest.mark.usefixtures("as_user")
def test_a_wheel_brings_all_that_the_readme_needs(server: Server, tmp_path: Path) -> None:
    subprocess.run([*PIP, "wheel", "--no-deps", "--no-build-isolation", "-w", tmp_path, PACKAGE], check=True)
    venv.create(tmp_path / "venv", symlinks=True)
    python = str(tmp_path / "venv/bin/python")
    subprocess.run([*PIP, "--python", python, "install", *tmp_path.glob("countersign_client-*-py3-none-any.whl")], check=True)
    assert list(tmp_path.glob("venv/lib/*/site-packages/countersign/py.typed"))
    run_readme(server, python)


@pytest.mark.usefixtures("as_user")
def test_the_readme_works_from_a_git_url(server: Server, tmp_path: Path) -> None:
    clone = tmp_path / "clone"  # of the files as they are now, also if they are not committed
    shutil.copytree(PACKAGE, clone / "remote/python", ignore=shutil.ignore_patterns(".*", "__pycache__"))
    commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm test"
    subprocess.run(commit, shell=True, cwd=clone, check=True)
    url = blocks(PACKAGE / "README.md", "sh")[0].split('"')[1].replace("https://github.com/countersign/countersign", clone.as_uri())
    subprocess.run([*PIP, "install", "--no-deps", "--target", tmp_path / "site", url], check=True)
    assert (tmp_path / "site/countersign/__init__.py").exists()
    run_readme(server, sys.executable, PYTHONPATH=str(tmp_path / "site"))


# The clone is this working tree, make has installed the server with the guide's command, and the server takes a free port.
STAND_INS = """
git() { ln -s "$ROOT" countersign; }
go() { if [ "$1" = env ]; then echo "$PWD/go"; else mkdir -p go/bin && ln -s "$COUNTERSIGN_TEST_SERVER" go/bin/countersign-server; fi; }
countersign-server() { "$PWD/go/bin/countersign-server" -listen 127.0.0.1:0 "$@"; }
"""
# To save time, the dependencies are those of the tests.
if not os.getenv("COUNTERSIGN_TEST_THOROUGH"):
    STAND_INS += """
python3() { mkdir -p .venv/bin && echo 'export PYTHONPATH=.venv/site' >.venv/bin/activate; }
pip() { [ "$2" = django ] || python -m pip "$@" --no-deps --no-build-isolation --target .venv/site; }
"""


GUIDE = ROOT / "docs/guides/python.md"


@contextlib.contextmanager
def following_the_guide(folder: Path, preparation: str, commands: str) -> Iterator[subprocess.Popen[str]]:
    """Installs, starts the server, saves the programs, and runs the commands. A program is added to a file that exists."""
    install, serve, *_ = blocks(GUIDE, "sh")
    names = re.findall(r"(?:Save this as|Add this to) `(.*?)`", GUIDE.read_text())
    script = f"{STAND_INS}{install}{preparation}{serve}read -r saved\n{commands}"
    variables = os.environ | {"ROOT": str(ROOT), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    pipe = subprocess.PIPE
    with subprocess.Popen(["bash", "-ec", script], cwd=folder, env=variables, stdin=pipe, stdout=pipe, text=True, process_group=0) as shell:
        try:
            url = read_line(shell).removeprefix("listening on ")
            for name, program in zip(names, blocks(GUIDE, "python"), strict=True):
                (folder / name).parent.mkdir(exist_ok=True)
                with (folder / name).open("a") as file:
                    file.write(program.replace(ADDRESS, url))
            assert shell.stdin
            shell.stdin.write("\n")
            shell.stdin.flush()
            yield shell
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.usefixtures("as_user")
def test_the_guide_works(tmp_path: Path) -> None:
    with following_the_guide(tmp_path, "", blocks(GUIDE, "sh")[2]) as shell:
        assert read_line(shell) == "invoice for order 1"


@pytest.mark.usefixtures("as_user")
def test_the_guide_works_with_django(tmp_path: Path) -> None:
    start_project, commands = blocks(GUIDE, "sh")[3:5]
    with following_the_guide(tmp_path, start_project, commands) as shell:
        output: list[str] = []
        while not output or output[-1] != "Welcome, ada":
            output.append(read_line(shell))
            assert len(output) < 100, output
    assert "Found 1 test(s)." in output


@pytest.mark.usefixtures("as_user")
def test_the_guide_ends_with_monitoring(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        admin = f"127.0.0.1:{free.getsockname()[1]}"
    with following_the_guide(tmp_path, "", blocks(GUIDE, "sh")[-1].replace("127.0.0.1:9090", admin)) as shell:
        assert read_line(shell).startswith("listening on ")
        with urllib3.PoolManager() as pool:
            statuses = [pool.request("GET", f"http://{admin}{path}", timeout=HANG).status for path in ("/alerts", "/metrics", "/")]
    assert statuses == [200, 200, 401]


def test_the_examples_append_each_event_once(server: Server) -> None:
    examples = ROOT / "remote/examples/python"
    variables = {"COUNTERSIGN_URL": server.url, "COUNTERSIGN_TOKEN": TOKEN}
    printed = subprocess.check_output([sys.executable, examples / "producer.py", "1", "2", "1"], env=os.environ | variables, text=True)
    assert printed == "order 1: recorded\norder 2: recorded\norder 1: already recorded\n"
    with running([sys.executable, str(examples / "worker.py")], **variables):
        assert {server.ended("send-invoice", id).state for id in ("order-1", "order-2")} == {"completed"}
    events = server.client.store.read_events(pb.ReadEventsRequest()).events
    assert sorted(found.event.source for found in events if found.event) == ["order-1", "order-2"]
