"""The ledger that maps the manual's rules to tests."""

from __future__ import annotations

import importlib.util
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).resolve().parents[2]


def ledger() -> ModuleType:
    spec = importlib.util.spec_from_file_location("ledger", ROOT / "tools" / "ledger.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_rule_needs_test_or_reason() -> None:
    module = ledger()
    rules = [
        module.Rule(name, "about", reason, "section")
        for name, reason in (("F-1", ""), ("F-2", ""), ("F-3", "not ours"))
    ]
    (problem,) = module.problems(rules, {"F-1": ["a test"]})
    assert "F-2" in problem
    assert module.problems(rules, {"F-1": ["a test"], "F-2": ["a test"]}) == []
    (problem,) = module.problems(rules[:1], {"F-1": ["a test"], "F-9": ["b"]})
    assert "F-9" in problem


def test_rule_ids_are_unique() -> None:
    names = [rule.id for rule in ledger().load_rules()]
    assert len(names) == len(set(names))


def test_marks_are_found_in_both_languages(tmp_path: Path) -> None:
    module = ledger()
    python = tmp_path / "test_x.py"
    python.write_text(
        "import pytest\npytestmark = [pytest.mark.rule('F-1')]\n"
        "@pytest.mark.rule('F-2', 'F-3')\ndef test_a(): ...\n"
        "class TestB:\n    @pytest.mark.rule('F-4')\n    def test_c(self): ...\n"
    )
    assert [tuple(test) for test in module.python_tests(python, "t")] == [
        ("F-1", "t::test_a"),
        ("F-2", "t::test_a"),
        ("F-3", "t::test_a"),
        ("F-1", "t::TestB::test_c"),
        ("F-4", "t::TestB::test_c"),
    ]
    rust = tmp_path / "x.rs"
    rust.write_text(
        "    // rule: C-1, C-2\n    #[test]\n    fn counts() {}\n    #[test]\n    fn other() {}\n"
    )
    assert [tuple(test) for test in module.rust_tests(rust, "r")] == [
        ("C-1", "r::counts"),
        ("C-2", "r::counts"),
    ]
