"""Runs signatures.py on two small crates, as documented by the installed rustdoc."""

import os
import subprocess
import tempfile
import unittest

from signatures import Api, changes

RELEASED = "pub struct Request; pub mod other { pub use crate::Request; }"
MOVED = """
    mod compat { pub struct Request; }
    pub use compat::*;
    pub mod other { pub use crate::Request; }
    pub mod new { pub struct Request; }
"""
USER = """
    type Many<T> = Vec<T>;
    pub type Alias = Option<Request>;
    pub const CONSTANT: Request = Request;
    pub struct Struct { pub field: Many<Request>, private: Request }
    pub enum Enum { Tuple(Request), Named { field: [Request; 2] } }
    pub trait Trait { fn method(&self, _: &dyn Fn(Request)); }
    pub fn parameter(_: &mut Request) {}
    pub fn bound<T: Into<Request>>(_: T) {}
    impl Struct { pub fn result() -> impl Iterator<Item = Request> { None.into_iter() } fn private(_: Request) {} }
    impl From<Request> for Struct { fn from(_: Request) -> Self { loop {} } }
    impl Iterator for Enum { type Item = Request; fn next(&mut self) -> Option<Request> { None } }
"""


def document(base: str, user: str) -> Api:
    with tempfile.TemporaryDirectory() as folder:
        rustdoc = "rustdoc -Zunstable-options --output-format=json --document-private-items"
        for command, source in [
            ("rustc --emit=metadata --crate-name=base", base),
            (f"{rustdoc} --crate-name=base", base),
            (f"{rustdoc} --crate-name=user --extern=base", user),
        ]:
            flags = ["--edition=2024", "--crate-type=lib", "--cap-lints=allow", "-L", folder, "--out-dir", folder, "-"]
            subprocess.run(command.split() + flags, input=source, text=True, check=True, env=os.environ | {"RUSTC_BOOTSTRAP": "1"})
        return Api(folder)


class Signatures(unittest.TestCase):
    release = document(RELEASED, "use base::Request;" + USER)

    def changed(self, base: str, user: str) -> set[str]:
        return set(changes(document(base, user), self.release))

    def test_moves_and_other_spellings_pass(self) -> None:
        user = USER.replace("Many<Request>", "Vec<Request>").replace("<T: Into<Request>>(_: T)", "<U>(_: U) where U: Into<Request>")
        self.assertEqual(self.changed(MOVED, "use base::other::Request;" + user), set())

    def test_a_new_type_of_the_same_name_fails_wherever_it_is_public(self) -> None:
        items = "Alias CONSTANT Struct.field Enum::Tuple.0 Enum::Named.field Trait::method parameter bound Struct::result"
        impls = {"<user::Struct as core::convert::From<base::Request>>", "<user::Enum as core::iter::traits::iterator::Iterator>::Item"}
        self.assertEqual(self.changed(MOVED, "use base::new::Request;" + USER), {f"user::{item}" for item in items.split()} | impls)

    def test_another_container_behind_a_private_alias_fails(self) -> None:
        self.assertEqual(self.changed(RELEASED, "use base::Request;" + USER.replace("Vec<T>", "Box<[T]>")), {"user::Struct.field"})

    def test_two_paths_of_one_type_must_stay_one_type(self) -> None:
        base = MOVED.replace("crate::Request", "crate::new::Request")
        self.assertEqual(self.changed(base, "use base::Request;" + USER), {"base::other::Request"})


if __name__ == "__main__":
    unittest.main()
