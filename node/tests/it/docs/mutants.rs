//! Generates `docs/reference/mutants.md` from the doc comments of [`Mutation`].

use super::{assert_page_is_current, read, repository, table};
use klamm_protocol::probe::Mutation;

#[test]
fn reference_is_current() {
    let source = read(&repository().join("core/protocol/src/probe.rs"));
    let mut rows: Vec<_> = Mutation::ALL
        .iter()
        .map(|&mutation| [format!("`{}`", mutation.name()), description(&source, mutation)])
        .collect();
    rows.sort();
    let count = rows.len();
    let mutants = table(["Mutant", "Bug"], rows);
    let page = format!(
        "\
# Mutants

A mutant is a known bug that can be switched on in the [simulator](../testing/simulate.md), to check that simulation finds it.
Mutants are not compiled into the `klamm` binary. There are {count}.

```sh
cargo sim run --seed 7 --mutant torn-tail-kept   # one run with a bug switched on
cargo sim mutants                                # for each mutant, search for a seed that finds it
```

{mutants}
"
    );
    assert_page_is_current("mutants.md", &page);
}

/// The doc comment above the declaration of `mutation`, as one line.
fn description(source: &str, mutation: Mutation) -> String {
    let declaration = format!("{mutation:?} = \"{}\"", mutation.name());
    let (before, _) = source
        .split_once(&declaration)
        .unwrap_or_else(|| panic!("`{declaration}` is not in core/protocol/src/probe.rs"));
    let mut lines: Vec<&str> = before
        .trim_end()
        .lines()
        .rev()
        .map_while(|line| line.trim().strip_prefix("/// "))
        .collect();
    assert!(!lines.is_empty(), "mutant {} has no doc comment", mutation.name());
    lines.reverse();
    lines.join(" ")
}
