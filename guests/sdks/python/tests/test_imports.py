"""The build loads the modules that functions import, because a component cannot do so later."""

import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

from zraft_service._guest.imports import preload
from zraft_service._project import explain


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for directory in ("project", "packages"):
        (tmp_path / directory).mkdir()
        monkeypatch.syspath_prepend(tmp_path / directory)
    before = dict(sys.modules)
    # The modules of pytest and of other tests are no part of the project.
    for name in before:
        if name.partition(".")[0] not in sys.stdlib_module_names:
            del sys.modules[name]
    yield tmp_path
    for name in ("own", "package", "data", "more"):
        sys.modules.pop(name, None)
    sys.modules.update(before)


def test_imports_in_functions_are_followed_through_packages(root: Path) -> None:
    (root / "project/own.py").write_text("def f():\n import package\n try: import absent\n except ImportError: pass")
    (root / "packages/package.py").write_text("def f():\n import absent\n import data")
    (root / "packages/data.py").write_text("def f():\n importlib.import_module('more')")
    (root / "packages/more.py").write_text("")
    import_module("own")
    preload(str(root / "project"))
    assert "more" in sys.modules


def test_an_import_of_the_author_must_succeed(root: Path) -> None:
    (root / "project/own.py").write_text("def f():\n import absent")
    import_module("own")
    with pytest.raises(ImportError) as error:
        preload(str(root / "project"))
    cause = explain(error.value, str(root / "project"), ("", None))
    assert cause == "own.py:2: ModuleNotFoundError: No module named 'absent'"
