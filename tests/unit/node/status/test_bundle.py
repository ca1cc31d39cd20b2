"""The page is built once per change of its sources, is served safely, and is never needed for anything else."""

import re
import runpy
import shutil
import socket
import sys
import tarfile
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

from cyxnode.install import package_name
from cyxnode.node.status.home import HomeReader
from cyxnode.node.status.page import web
from cyxnode.node.status.page.bundle import BUILD_INPUTS, Bundle, BundleError
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.slow
ROOT = Path(__file__).resolve().parents[4]
PACKAGE_FILES = ("__init__.py", "README.md", "constraints.txt", "pyproject.toml")
BUILD_SCRIPTS = ("node/status/page/bundle.py", "packaging/hatch_build.py")


@pytest.fixture
def bundle(tmp_path, monkeypatch):
    """A checkout with the real toolchain and an app of one line, on a machine without Node."""
    root = tmp_path / "a checkout"
    for name in (*PACKAGE_FILES, *BUILD_SCRIPTS, *(f"web/{name}" for name in BUILD_INPUTS)):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, root / name)
    (root / "web" / "src").mkdir()
    (root / "web" / "index.html").write_text('<script type="module" src="/src/main.ts"></script>')
    monkeypatch.setenv("PATH", str(tmp_path))
    bundle = Bundle(root)
    monkeypatch.setattr(web, "BUNDLE", bundle)
    monkeypatch.setattr(web, "_rebuilder", web._Rebuilder())
    write_app(bundle, "alert('first')")
    return bundle


@pytest.fixture
def builds(monkeypatch):
    """A list that grows with every build."""
    calls = []
    build_in = Bundle._build_in
    monkeypatch.setattr(Bundle, "_build_in", lambda *arguments: calls.append(1) or build_in(*arguments))
    return calls


@pytest.fixture
def client(tmp_path):
    app = web.loopback_app(web.dashboard_routes(HomeReader(tmp_path / "home")), "key")
    return httpx2.AsyncClient(
        transport=httpx2.ASGITransport(app), base_url="http://127.0.0.1:1", headers={"x-api-key": "key"}
    )


def write_app(bundle, code):
    (bundle.root / "web" / "src" / "main.ts").write_text(code)


def wheel_names(root):
    (wheel,) = WheelBuilder(str(root)).build(versions=["standard"])
    with zipfile.ZipFile(wheel) as archive:
        return archive.namelist()


def build_requirements(root):
    return [package_name(text) for text in WheelBuilder(str(root)).config.dependencies]


async def test_the_real_page_is_served_with_cached_assets_and_licenses(client):
    page = await client.get("/")
    assert page.headers["cache-control"] == "no-cache"
    paths = re.findall(r'"\.(/assets/[^"]+)"', page.text)
    assert {Path(path).suffix for path in paths} == {".css", ".js"}
    for path in {*paths, *(f"/assets/{file.name}" for file in (web.BUNDLE.folder / "assets").iterdir())}:
        asset = await client.get(path)
        assert "immutable" in asset.headers["cache-control"]
        assert asset.headers["content-security-policy"] == page.headers["content-security-policy"]
        assert (await client.get(path, headers={"host": "example.org"})).status_code == 403
    licenses = (await client.get("/licenses.txt")).text
    assert "## react-dom" in licenses and "Permission is hereby granted" in licenses
    for name in ("gone.js", "..%2Findex.html", "..%5Cx.js", "%2E%2E", "%00.js", "x" * 300 + ".js"):
        response = await client.get(f"/assets/{name}")
        assert response.status_code == 404 and "cache-control" not in response.headers


async def test_each_change_is_built_once(bundle, builds, client):
    with ThreadPoolExecutor() as pool:
        list(pool.map(Bundle.build, [bundle] * 4))
    write_app(bundle, "alert('first')")
    assert (await client.get("/")).status_code == 200
    assert len(builds) == 1

    write_app(bundle, "alert('second')")
    page = await client.get("/")
    (script,) = (bundle.folder / "assets").iterdir()
    assert script.name in page.text and "second" in script.read_text()


async def test_requests_do_not_repeat_a_failed_build_and_the_status_still_works(bundle, builds, client, monkeypatch):
    monkeypatch.setattr(web, "REBUILD_PAUSE_S", float("inf"))
    write_app(bundle, "alert(")
    for _ in range(3):
        page = await client.get("/")
        assert page.status_code == 503 and "python -m cyxnode.node.status.page.bundle" in page.text
    assert len(builds) == 1
    assert (await client.get("/dashboard/status")).status_code == 200
    with pytest.raises(LocalError, match=r"src/main\.ts"):
        web.require_page()


@pytest.mark.long
def test_an_unreachable_registry_is_explained(bundle, tmp_path, monkeypatch):
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        monkeypatch.setenv("NPM_CONFIG_REGISTRY", f"http://127.0.0.1:{closed_port.getsockname()[1]}")
        monkeypatch.setenv("DENO_DIR", str(tmp_path / "empty cache"))
        with pytest.raises(BundleError, match="while npm's registry is reachable"):
            bundle.build()


def test_an_sdist_needs_no_deno_and_a_wheel_never_holds_an_outdated_page(bundle, tmp_path, monkeypatch, capsys):
    (sdist,) = SdistBuilder(str(bundle.root)).build()
    with tarfile.open(sdist) as archive:
        for member in archive:
            path = tmp_path.joinpath("unpacked", *Path(member.name).parts[1:])
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(archive.extractfile(member).read())
    monkeypatch.setitem(sys.modules, "deno", None)
    assert build_requirements(tmp_path / "unpacked") == []
    assert "cyxnode/node/status/page/static/index.html" in wheel_names(tmp_path / "unpacked")

    write_app(bundle, "alert('second')")
    assert not [name for name in wheel_names(bundle.root) if "/static/" in name]
    assert "the web page is left out" in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("platform", "has_deno"),
    [("win_amd64", True), ("win_arm64", False), ("musllinux_1_2_x86_64", False), ("manylinux_2_17_x86_64", False)],
)
def test_deno_is_required_only_where_it_has_a_wheel(bundle, monkeypatch, platform, has_deno):
    monkeypatch.setattr("packaging.tags.platform_tags", lambda: [platform])
    assert ("deno" in build_requirements(bundle.root)) == has_deno


def test_an_installation_without_the_page_says_what_to_do(bundle):
    shutil.rmtree(bundle.root / "web")
    with pytest.raises(SystemExit, match=r"installed without its web page \(fix: install it again"):
        runpy.run_path(str(bundle.root / "node" / "status" / "page" / "bundle.py"), run_name="__main__")


def test_the_lock_file_names_no_registry():
    assert "://" not in (ROOT / "web" / "deno.lock").read_text()
