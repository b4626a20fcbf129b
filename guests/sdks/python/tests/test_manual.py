"""Type-checks and runs the examples of the manual's page, the project template, and `type_errors.py`."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[4]
TEMPLATE = ROOT / "src/tools/project/templates/service-python"
PAGE = (ROOT / "docs/reference/python-sdk.md").read_text(encoding="utf-8")


def files_of_the_page() -> dict[str, str]:
    files: dict[str, str] = {}
    for tag, code in re.findall(r"^```python(.*?)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL):
        action, name = tag.strip().split("=")
        files[name] = f"{files[name]}\n{code}" if action == "append" else code
    return files


def run(directory: Path, *arguments: str) -> str:
    process = subprocess.run([sys.executable, "-m", *arguments], cwd=directory, capture_output=True, text=True)
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


def test_the_examples_pass_their_tests_and_only_the_mistakes_are_type_errors(tmp_path: Path) -> None:
    for name, code in files_of_the_page().items():
        (tmp_path / name).write_text(code, encoding="utf-8")
    here = Path(__file__).parent
    for file in [*TEMPLATE.glob("*.py"), here / "type_errors.py", *(here.parent / "examples").glob("*.py")]:
        shutil.copy(file, tmp_path)
    assert "8 passed" in run(tmp_path, "pytest")
    run(tmp_path, "mypy", "--strict", ".")
