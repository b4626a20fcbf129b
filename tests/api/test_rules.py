"""Changes small packages, and checks the verdicts. All cases of a language share one package, to be quick."""

import json
import re
import subprocess
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path

import python_api
import rust_api
from main import HERE, list_typescript
from rules import CANNOT_GROW, CHANGED, FROZEN, LOST_TRAIT, REMOVED, REQUIRES_MORE, Fact, find_breaks

# `«old¦new»` marks a change. `X` becomes a name of the case's own. `None` means that the change is compatible.
RUST = {
    "«pub¦» fn X() {}": REMOVED,
    "#[doc(hidden)] #[deprecated] «pub¦» type X = u8;": REMOVED,
    "pub fn X() {} «#[doc(hidden)] pub use X as X_old;¦»": REMOVED,
    "pub fn X(a: «u8¦u16») {}": CHANGED,
    "pub fn X<T«¦: Send»>(a: T) {}": CHANGED,
    "pub «const¦» fn X() {}": CHANGED,
    "#[macro_export] macro_rules! X { («a¦b») => {} }": CHANGED,
    "#[macro_export] macro_rules! X { (a«¦ $(b)+») => {} }": CHANGED,
    "#[macro_export] macro_rules! X { (a«¦ $(b)?» b) => {} }": CHANGED,
    "«#[derive(Clone)]¦» pub struct X(u8);": LOST_TRAIT,
    "pub struct X(«u8¦std::rc::Rc<u8>»);": LOST_TRAIT,
    "pub enum X { A, «¦B» }": FROZEN,
    "pub enum X { A, «¦#[doc(hidden)] B» }": FROZEN,
    "pub enum X { «A, B¦B, A» }": CHANGED,
    "pub enum X { A { a: u8, «¦b: u8» } }": CHANGED,
    "«¦#[non_exhaustive]» pub enum X { A }": FROZEN,
    "«¦#[non_exhaustive]» pub struct X;": FROZEN,
    "pub struct X { pub a: u8, «¦pub b: u8» }": FROZEN,
    "pub struct X { pub a: u8, «¦b: u8» }": FROZEN,
    "pub struct X(pub u8, «¦u8»);": FROZEN,
    "pub trait X { «¦fn a(&self);» }": REQUIRES_MORE,
    "«¦pub enum X { A }»": CANNOT_GROW,
    "«¦pub struct X { pub a: u8 }»": CANNOT_GROW,
    "«¦#[non_exhaustive] pub enum X { A(u8) } pub struct X_b(u8); pub trait X_c { fn a(); }»": None,
    "#[non_exhaustive] pub enum X { A, «¦B» }": None,
    "«¦#[derive(Clone)]» pub struct X { a: u8, «¦pub b: u8» }": None,
    "pub trait X { fn a(&self)«;¦{} fn b(&self) {}» }": None,
    "pub fn X(«a¦b»: u8) {}": None,
    "#[macro_export] macro_rules! X { (a«¦ $(b $($c:literal),+)?») => {} }": None,
    "mod X_«a¦b» { pub struct X; } pub use X_«a¦b»::*; pub fn X_f(a: X) {}": None,
    "pub struct X; impl X { pub fn a() {} «¦} impl X {» pub fn b(a: «Self¦X») {} }": None,
    "pub mod X_b { pub struct X; } «¦pub use X_b::X;»": None,
    "pub enum «X¦X_new» { A } «¦#[doc(hidden)] #[deprecated] pub type X = X_new;»": None,
    "#[doc(hidden)] pub mod X { pub enum «A¦B» {} }": None,
    "pub struct X; impl X { «¦#[doc(hidden)]» pub fn a() {} }": None,
    "«¦#[doc(hidden)]» pub mod X { pub fn a() {} }": None,
    "«¦#[doc(hidden)]» pub fn X(a: «u8¦u16») {}": CHANGED,
    "mod X_a { pub struct X; } «¦#[doc(hidden)]» pub use X_a::X;": None,
    "mod X_a { pub enum X { A, «¦B» } } «¦#[doc(hidden)]» pub use X_a::X;": FROZEN,
}
PYTHON = {
    "def «¦_»X(): ...": REMOVED,
    "def X(«a¦b»): ...": CHANGED,
    "def X(«¦*, »a): ...": CHANGED,
    "«¦async »def X(): ...": CHANGED,
    "def X(a«=1¦»): ...": REQUIRES_MORE,
    "class X«(ValueError)¦»: ...": CHANGED,
    "class X:\n def __init__(self): self.«a¦b» = 1": REMOVED,
    "from dataclasses import dataclass\n@dataclass\nclass X: a: int«¦; b: int»": REQUIRES_MORE,
    "def X(a: int«¦ | None = None, b=1»): ...": None,
    "class «¦_»X:\n def a(self): ...\n«¦class X(_X): ...»": None,
}
TYPESCRIPT = {
    "«export¦» function X() {}": REMOVED,
    "export class X { «¦private» a() {} }": REMOVED,
    "export function X() { return «1¦''»; }": CHANGED,
    "export type X = 'a' «¦| 'b'»;": CHANGED,
    "export interface X { a«¦?»: 1 }": CHANGED,
    "export class X { «¦constructor(a: 1) {}» }": REQUIRES_MORE,
    "interface X { «¦a: 1» } export function X_f(a: X) {}": REQUIRES_MORE,
    "interface X { «¦a(): 1» } export function X_f(a: X) {}": REQUIRES_MORE,
    "export interface X { «¦readonly» a: 1 }": CHANGED,
    "interface X { «¦a: 1» } export function X_f(a: Partial<X>, b: (x: X) => void) {}": None,
    "interface X { «¦a?: 1» } export function X_f(a: X) {}": None,
    "export function X(«a: 1¦b: 1 | 2, c?: 1») { return { a: 1, «¦b: 2» }; }": None,
    "export class X { «#a = 1¦b() {}» }": None,
}


class Verdicts(unittest.TestCase):
    """Runs the real compilers, so that a change in their output cannot disable a rule unnoticed."""

    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)

    def test_rust(self) -> None:
        def list_api(released: set[Fact]) -> set[Fact]:
            subprocess.check_call([HERE / "rustdoc-json", "--edition=2024", "--cap-lints=allow", "a.rs"], cwd=self.root)
            return rust_api.list_api(self.root / "doc/a.json", released)

        self._check(RUST, "a.rs", list_api)

    def test_exposed_dependencies(self) -> None:
        def breaks(**requirements: str) -> list[str]:
            facts = {Fact("f", "fn(a::A, b::B)")}
            released = rust_api.list_exposed_dependencies(facts, {"a": "^1.2", "b": "^0.11.3", "private": "^1"})
            current = rust_api.list_exposed_dependencies(facts, requirements)
            return [found.item for found in find_breaks(released, current)]

        self.assertEqual(breaks(a="^1.9", b="^0.11.7", private="^2"), [])
        self.assertEqual(breaks(a="^2.2", b="^0.12"), ["dependency a", "dependency b"])

    def test_unknown_format(self) -> None:
        (self.root / "a.json").write_text('{"format_version": 1}')
        with self.assertRaisesRegex(SystemExit, "unknown format 1"):
            rust_api.list_api(self.root / "a.json", set())

    def test_python(self) -> None:
        self._check(PYTHON, "a.py", lambda _: python_api.list_api(self.root / "a"))

    def test_typescript(self) -> None:
        options = {"declaration": True, "strict": True, "target": "es2022", "lib": ["es5"]}
        (self.root / "tsconfig.json").write_text(json.dumps({"compilerOptions": options}))
        (self.root / "package.json").write_text(json.dumps({"name": "a", "exports": {".": {"types": "a.d.ts"}}}))
        self._check(TYPESCRIPT, "a.ts", lambda _: list_typescript(self.root))

    def _check(self, cases: dict[str, str | None], file: str, list_api: Callable[[set[Fact]], set[Fact]]) -> None:
        source = "\n".join(case.replace("X", f"X{number:02}") for number, case in enumerate(cases))
        change = re.compile("«(.*?)¦(.*?)»")
        (self.root / file).write_text(change.sub(r"\1", source))
        released = list_api(set())
        (self.root / file).write_text(change.sub(r"\2", source))
        breaks = find_breaks(released, list_api(released))

        for number, (case, expected) in enumerate(cases.items()):
            with self.subTest(case):
                advice = {found.advice for found in breaks if f"X{number:02}" in found.item}
                self.assertEqual(advice, {expected} - {None})
