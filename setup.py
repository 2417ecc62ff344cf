"""Three rules of the build that pyproject.toml cannot state. All else stands there."""

import tempfile
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildModules(build_py):
    """Installs daemon/__init__.py as daemon.py, because python-daemon has a file of the first name.

    Python prefers a folder with an __init__.py to a module of the same name. So the package is
    python-daemon's while its file is there, and ours otherwise; the modules of both are found."""

    def get_module_outfile(self, build_dir: str, package: list[str], module: str) -> str:
        if (*package, module) == ("daemon", "__init__"):
            return str(Path(build_dir, "daemon.py"))
        return super().get_module_outfile(build_dir, package, module)

    def run(self) -> None:
        """Also install the manual, to which messages point (`gossipd.manual`)."""
        super().run()
        for pattern in ("index.md", "*/*.md", "images/*"):
            for file in Path("docs").glob(pattern):
                target = Path(self.build_lib, "gossipd", file)
                self.mkpath(str(target.parent))
                self.copy_file(str(file), str(target))


# setuptools packs all that lies in its build folder, also modules that were deleted since the last
# build. So each build has an empty folder.
with tempfile.TemporaryDirectory(prefix="gossipd-build-") as empty:
    setup(cmdclass={"build_py": BuildModules}, options={"build": {"build_base": empty}})
