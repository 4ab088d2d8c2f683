"""Tests of the API check: each edits the crates in fixture/ and expects a set of breaks."""

import contextlib
import io
import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import listing
import releases
from check import check, read_api, store, unaccepted
from compare import Break
from crates import UnreadableError

HERE = Path(__file__).parent
BASE = (HERE / "fixture/base.rs").read_text()
FACADE = (HERE / "fixture/facade.rs").read_text()


def document(out, base=BASE, facade=FACADE, features=("tls",)):
    packages = []
    for name, text in (("base", base), ("facade", facade)):
        source = out / f"{name}.rs"
        source.write_text(text)
        flags = ["--edition=2024", "--crate-type=lib", "--cap-lints=allow", "--out-dir", out, source]
        if name == "base":
            subprocess.run(["rustc", "--emit=metadata", *flags], check=True)
        else:
            flags += ["--extern", f"base={out}/libbase.rmeta"]
        subprocess.run([HERE / "rustdoc", *flags], check=True)
        packages.append({"name": name, "features": features, "targets": [{"name": name, "kind": ["lib"]}]})
    (out / "metadata.json").write_text(json.dumps({"packages": packages}))


def edited(*edits):
    text = BASE
    for old, new in edits:
        assert old in text, old
        text = text.replace(old, new)
    return text


class ApiCheck(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.out = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        document(cls.out)
        (cls.out / "stored.txt").write_text(listing.dump(read_api(cls.out).facts))
        cls.stored = list(listing.load(cls.out / "stored.txt"))

    def breaks(self, base, **rest):
        document(self.out, base, **rest)
        found = {found.title for found in read_api(self.out).breaks(self.stored)}
        # These paths repeat those of `base`.
        return {title for title in found if "facade::inner::" not in title}

    def test_compatible_changes_pass(self):
        base = edited(
            ("path: &str", "directory: &str"),
            ("Outcome<Store>", "Result<Store, Mode>"),
            ("impl<T: Copy> Store<T>", "impl<V> Store<V> where V: Copy"),
            ("Option<T>", "Option<V>"),
            ("pub fn hidden", "pub fn added() {} pub const fn hidden"),
            ("secret: u8", "secret: u8, pub more: u8"),
            ("First", "First, Second"),
            ("-> u8;", "-> u8; fn provided(&self) {}"),
            ("Unnamed", "StillUnnamed"),
            ("#[derive(Clone)] pub", "impl Clone for Key<'_> { fn clone(&self) -> Self { loop {} } } pub"),
        )
        self.assertEqual(self.breaks(base), set())

    def test_a_new_list_leaves_out_hidden_items(self):
        document(self.out, BASE + "impl Id { #[doc(hidden)] pub fn internal() {} pub fn offered() {} }")
        api = read_api(self.out)
        listed = api.restricted_to(read_api(self.out, with_hidden=False))
        self.assertEqual({re.split("[:.]", fact.subject)[-1] for fact in api.facts - listed}, {"hidden", "internal"})
        self.assertEqual(api.breaks(listed), set())

    def test_removed_names_fail(self):
        base = edited(
            ("pub fn hidden", "fn hidden"),
            ("pub const LIMIT", "const LIMIT"),
            ("#[derive(Clone)]\n", ""),
            ("Read, ", ""),
        )
        found = self.breaks(base, features=[])
        expected = {
            "gone fn base::hidden",
            "gone assoc-const base::Store<A>.LIMIT",
            "gone impl Clone for base::Store<A>",
            "gone variant base::Mode.Read",
            "gone feature base/tls",
            "gone feature facade/tls",
        }
        self.assertEqual(found, expected)

    def test_a_removed_reexport_fails(self):
        facade = FACADE.replace("pub use base::globbed::*;", "")
        self.assertEqual(self.breaks(BASE, facade=facade), {"gone type facade::Store"})

    def test_changed_signatures_fail(self):
        base = edited(("key: &[u8]", "key: &str"), ("Result<T, Mode>", "Result<T, Id>"), ("(u8)", "(u16)"))
        expected = {
            "changed method base::Store<A>.get",
            "changed type base::Outcome",
            "changed fn base::open",
            "changed fn facade::mode",
            "changed field base::Mode.Write.0",
        }
        self.assertEqual(self.breaks(base), expected)

    def test_a_lost_auto_trait_fails(self):
        found = self.breaks(edited(("secret: u8", "secret: *const u8")))
        self.assertEqual(found, {"gone impl Send for base::Store<A>", "gone impl Sync for base::Store<A>"})

    def test_additions_to_closed_sets_fail(self):
        base = edited(
            ("sync: bool", "sync: bool, pub more: u8"),
            ("Read,", "Read, Append,"),
            ("-> u8;", "-> u8; fn write(&self);"),
            ("Id(pub u64)", "Id(pub u64, u8)"),
        )
        expected = {
            "new-field base::Options.more",
            "new-variant base::Mode.Append",
            "new-required base::Backend.write",
            "gone all-fields base::Id",
            "gone constructor base::Id",
        }
        self.assertEqual(self.breaks(base), expected)

    def test_a_rename_passes_only_with_an_alias(self):
        base = re.sub(r"\b(Store|Mode|Id|Backend)\b", r"New\1", BASE)
        base = base.replace("pub mod globbed {", "pub mod globbed { pub type Store<T = u8> = NewStore<T>;")
        self.assertIn("gone type base::Mode", self.breaks(base))
        base += "#[deprecated] pub type Mode = NewMode; pub use NewBackend as Backend;"
        self.assertEqual(self.breaks(base + "pub type Id = NewId;"), {"gone constructor base::Id"})
        base += "pub use NewId as Id;"
        self.assertEqual(self.breaks(base), set())
        found = self.breaks(base.replace("pub fn get", "pub fn fetch"))
        self.assertEqual(found, {"gone method base::Store<A>.get"})

    def test_an_unknown_format_stops_the_check(self):
        (self.out / "base.json").write_text('{"format_version": 1}')
        with self.assertRaisesRegex(UnreadableError, "rustdoc format 1"):
            read_api(self.out)

    def test_accepted_breaks(self):
        breaks = {Break("new-field wire::A.b"), Break("gone fn a::b")}
        found = unaccepted(breaks, ["new-field wire::*", "gone fn a::c"], {})
        self.assertEqual(found, ([Break("gone fn a::b")], ["gone fn a::c"]))


class Releases(unittest.TestCase):
    """Each test starts with the fixture as the release `one`."""

    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.stored = self.home / "stored"
        self.stored.mkdir()
        self.output = self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.enterContext(contextlib.redirect_stderr(self.output))
        self.accept("")
        document(self.home)
        (self.stored / "one.txt").write_text(listing.dump(read_api(self.home).facts))

    def accept(self, lines: str) -> None:
        (self.home / "accepted.txt").write_text(lines)

    def release(self, name: str, base: str) -> bool:
        document(self.home, base)
        return store(self.home, name, self.home)

    def assert_breaks(self, base: str, title: str) -> None:
        document(self.home, base)
        start = self.output.tell()
        self.assertFalse(check(read_api(self.home), self.home))
        self.assertIn(title, self.output.getvalue()[start:].splitlines())

    def test_differences_give_the_whole_lists_in_order(self) -> None:
        expected = [("one", read_api(self.home).facts)]
        base = edited(("#[doc(hidden)]", ""))
        for name, text in (("two", "pub fn new() {}"), ("three", "pub const fn new() {} impl Copy for Key<'_> {}")):
            self.assertTrue(self.release(name, base + text))
            expected.append((name, read_api(self.home).facts))
        self.assertEqual(list(releases.load(self.stored).items()), expected)
        self.assertNotIn("base::open", (self.stored / "three.txt").read_text())

    def test_a_fact_that_a_later_list_drops_stays_binding(self) -> None:
        self.assertTrue(self.release("two", BASE))
        self.assertIn("- fn base::hidden", (self.stored / "two.txt").read_text())
        self.assert_breaks(edited(("pub fn hidden", "fn hidden")), "gone fn base::hidden")

    def test_an_edited_or_missing_list_stops_the_check(self) -> None:
        self.assertTrue(self.release("two", BASE))
        first = self.stored / "one.txt"
        first.write_text(first.read_text().replace("fn base::open", "# fn base::open"))
        self.assertRaisesRegex(UnreadableError, "checksum", releases.load, self.stored)
        first.unlink()
        self.assertRaisesRegex(UnreadableError, "chain", releases.load, self.stored)

    def test_store_refuses_a_break_and_an_existing_name(self) -> None:
        before = releases.load(self.stored)
        self.assertFalse(self.release("one", BASE))
        self.assertFalse(self.release("two", edited(("pub fn open", "fn open"))))
        self.assertEqual(releases.load(self.stored), before)

    def test_a_wildcard_does_not_cover_reexported_types(self) -> None:
        base = edited(("sync: bool", "sync: bool, pub more: u8"), ("Read,", "Read, Append,"))
        self.accept("new-field base::*\nnew-variant base::*")
        with mock.patch("check.FACADE", "facade"):
            self.assert_breaks(base, "new-field base::Options.more")
            self.assert_breaks(base, "new-variant base::Mode.Append")
            self.assertFalse(self.release("two", base))
        self.assertTrue(self.release("two", base))

    @mock.patch("check.FACADE", "facade")
    def test_a_wildcard_covers_only_the_released_members_of_a_reexported_type(self) -> None:
        base = edited(("sync: bool", "sync: bool, pub more: u8"))
        self.accept("new-field base::Options.*")
        self.assertTrue(self.release("two", base))
        self.accept("new-field base::*")
        self.assertTrue(check(read_api(self.home), self.home))
        self.assert_breaks(base.replace("more: u8", "more: u8, pub next: u8"), "new-field base::Options.next")
        self.assert_breaks(BASE, "gone field base::Options.more")
        # A release alone accepts nothing.
        self.accept("")
        self.assert_breaks(base, "new-field base::Options.more")

    def test_only_released_test_helpers_are_binding(self) -> None:
        old = BASE + "pub mod planted { pub fn old() {} }"
        document(self.home, old)
        (self.stored / "one.txt").write_text(listing.dump(read_api(self.home).facts))
        new = old.replace("pub fn old", "pub struct New; pub fn old")
        self.assertTrue(self.release("two", new + "pub fn product() {}"))
        self.assertNotIn("planted", (self.stored / "two.txt").read_text())
        self.assert_breaks(new, "gone fn base::product")
        self.assert_breaks(BASE, "gone fn base::planted::old")
