"""Compares the package and the server with the released packages, which come from the repository's history."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support import HANG, ROOT

# The newest comes first. Only make thorough compares with the earlier ones.
RELEASES = [
    "4fd670cb135a9e98f4d1d060257b069542b11ed1",
    "ca8f5f80317eceb507898bfffdbb924ae2140377",
    "751d019a9f3a069e9d5fa09d00340252fc848035",
    "970ce01345e6235bf4f5b2c701232fc9d733a95f",
    "99c6fa69632db779d178905a3d2f75e0cdcfd132",
    "f4bb3b178eeba1e02d5f39517a5da5c5bdbb7bd7",
    "402231e667c6f59392dd3df2e20f3c1fdea07bb3",
    "5553ce6614e1e7af5eae3a1546112d6bad5fdd16",
    "6918a618cccd0176c958fdecccfc562a852cc486",
]
COMPARED_RELEASES = RELEASES if os.environ.get("COUNTERSIGN_TEST_THOROUGH") == "1" else RELEASES[:1]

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
def released(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    archive = subprocess.check_output(["git", "archive", request.param, "remote/python"], cwd=ROOT)
    subprocess.run(["tar", "-xf", "-"], input=archive, cwd=tmp_path, check=True)
    return tmp_path / "remote/python"


def run_python(package: Path, *arguments: str) -> str:
    variables = os.environ | {"PYTHONPATH": str(package / "src")}
    ended = subprocess.run([sys.executable, *arguments], cwd=package, env=variables, capture_output=True, text=True, timeout=10 * HANG)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def describe_api(package: Path) -> set[str]:
    return set(run_python(package, str(Path(__file__).with_name("describe_api.py"))).splitlines())


@pytest.mark.parametrize("released", COMPARED_RELEASES, indirect=True)
def test_the_released_api_is_still_there(released: Path) -> None:
    promised = describe_api(released)
    assert "Worker.__init__ takes concurrency by name" in promised
    assert promised - describe_api(ROOT / "remote/python") == set()


@pytest.mark.parametrize("released", COMPARED_RELEASES, indirect=True)
def test_the_released_package_works_with_this_server(released: Path) -> None:
    run_python(released, "-m", "pytest", "-q", *(f"tests/{name}" for name in SERVER_TESTS))
