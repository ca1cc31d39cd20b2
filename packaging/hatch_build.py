"""The build hook that puts the web page into wheels and source distributions. Without the page, both still build."""

from __future__ import annotations

import re
import runpy
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.tags import platform_tags

# The wheels of the pinned Deno. Environment markers would not do: they cannot tell musl or an old glibc.
DENO_PLATFORMS = {
    "macosx_10_12_x86_64",
    "macosx_11_0_arm64",
    "manylinux_2_27_aarch64",
    "manylinux_2_27_x86_64",
    "win_amd64",
}


class PageHook(BuildHookInterface):
    def dependencies(self) -> list[str]:
        if self._bundle_module()["Bundle"]().is_current():
            return []
        constraints = Path(self.root, "constraints.txt").read_text("utf-8")
        packages = "deno|filelock" if DENO_PLATFORMS.intersection(platform_tags()) else "filelock"
        return re.findall(rf"^(?:{packages})==\S+", constraints, re.MULTILINE)

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        module = self._bundle_module()
        try:
            module["Bundle"]().build()
        except (module["BundleError"], ImportError) as error:  # without build isolation, filelock may be missing
            self.app.display_warning(f"warning: the web page is left out: {error}")
        else:
            build_data["artifacts"].append("/node/status/page/static/")

    def _bundle_module(self) -> dict[str, Any]:
        return runpy.run_path(str(Path(self.root, "node", "status", "page", "bundle.py")))
