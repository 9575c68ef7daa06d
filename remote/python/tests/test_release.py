"""Runs tests of the newest released package, from the repository's history, against this server."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support import HANG, ROOT

RELEASE = "52474a1988c30141ab334f5978267894b1e492b3"

# The release's own tests that use each kind of call. Most others test only the package.
SERVER_TESTS = [
    "test_client.py::test_an_id_makes_a_job_unique",
    "test_client.py::test_options_reach_the_store",
    "test_client.py::test_flows",
    "test_sql.py::test_sqlite3",
    "test_sql.py::test_psycopg",
    "test_worker.py::test_all_sorts_of_handlers_complete_their_jobs",
    "test_worker.py::test_errors_fail_the_attempt_and_spare_the_worker",
    "test_worker.py::test_never_and_not_yet",
    "test_worker.py::test_throttled_pauses_only_its_key",
    "test_worker.py::test_a_cancellation_stops_the_handler_and_frees_the_order_key",
    "test_worker.py::test_tenants",
]


@pytest.fixture
def released(tmp_path: Path) -> Path:
    archive = subprocess.check_output(["git", "archive", RELEASE, "remote/python"], cwd=ROOT)
    subprocess.run(["tar", "-xf", "-"], input=archive, cwd=tmp_path, check=True)
    return tmp_path / "remote/python"


def run_python(package: Path, *arguments: str) -> str:
    variables = os.environ | {"PYTHONPATH": str(package / "src")}
    ended = subprocess.run([sys.executable, *arguments], cwd=package, env=variables, capture_output=True, text=True, timeout=10 * HANG)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def test_the_released_package_works_with_this_server(released: Path) -> None:
    run_python(released, "-m", "pytest", "-q", *(f"tests/{name}" for name in SERVER_TESTS))
