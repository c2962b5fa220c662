//! Reads operations from EDN, including that of other tools: a sequence of maps, or one vector of
//! maps.

use std::collections::BTreeMap;

use super::form::{Edn, Forms};
use crate::history::{
    Action, Holding, Key, Malformed, Micro, Mop, Offset, Op, Polled, Process, Record, Stage, Value,
    is_ignored,
};

/// Reads operation after operation. Ends after the first error.
#[derive(Clone, Debug)]
pub struct EdnOps<'a> {
    forms: Forms<'a>,
    /// The closing bracket, if the operations are in a list.
    close: Option<u8>,
    begun: bool,
    failed: bool,
    next: u64,
}

impl<'a> EdnOps<'a> {
    /// Reads the operations of `text`. Those without an `:index` get the next one.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        Self {
            forms: Forms::new(text.trim_start_matches('\u{feff}')),
            close: None,
            begun: false,
            failed: false,
            next: 0,
        }
    }

    fn read(&mut self) -> Result<Option<Op>, Malformed> {
        if !self.begun {
            self.begun = true;
            self.close =
                self.forms.step_over(b"[(")?.map(|open| if open == b'[' { b']' } else { b')' });
        }
        if let Some(close) = self.close
            && self.forms.step_over(&[close])?.is_some()
        {
            self.close = None;
        }
        let Some(form) = self.forms.form()? else {
            return if self.close.is_some() {
                Err(self.forms.malformed("unterminated list of operations"))
            } else {
                Ok(None)
            };
        };
        let op = op(form, self.next).map_err(|why| self.forms.malformed(why))?;
        self.next = op.index.saturating_add(1);
        Ok(Some(op))
    }
}

impl Iterator for EdnOps<'_> {
    type Item = Result<Op, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let read = self.read();
        self.failed = read.is_err();
        read.transpose()
    }
}

type Why = String;

fn op(form: Edn, next: u64) -> Result<Op, Why> {
    let mut fields = fields("an operation", form)?;
    let mut take = |name: &str| fields.remove(name).filter(|value| *value != Edn::Nil);
    let f = take("f").ok_or("an operation has no :f")?;
    let seek = take("seek-to-beginning?") == Some(Edn::Bool(true));
    let (f, value) = (name(f), take("value"));
    let process = process(&take("process").ok_or("an operation has no :process")?)?;
    let is_ignored = is_ignored(process, &f);
    let action = if is_ignored {
        action(&f, value.clone(), seek)
            .unwrap_or_else(|_| Action::ignored(f, value.map_or_else(String::new, plain)))
    } else {
        action(&f, value, seek)?
    };
    Ok(Op {
        index: take("index").map_or(Ok(next), |form| natural(&form))?,
        time: take("time").map_or(Ok(0), |form| natural(&form))?,
        process,
        stage: stage(&take("type").ok_or("an operation has no :type")?)?,
        action,
        error: take("error").map(name),
        rebalances: optional(take("rebalance-log"), rebalances, is_ignored)?,
        ends: optional(take("ends"), offsets, is_ignored)?,
        holds: optional(take("holds"), holds, is_ignored)?,
        commits: optional(take("commits"), offsets, is_ignored)?,
    })
}

/// Reads a field that may be missing. In an operation that the checker ignores, it may also have
/// any other shape.
fn optional<T: Default>(
    form: Option<Edn>,
    read: fn(Edn) -> Result<T, Why>,
    is_ignored: bool,
) -> Result<T, Why> {
    let value = form.map_or_else(|| Ok(T::default()), read);
    if is_ignored { Ok(value.unwrap_or_default()) } else { value }
}

/// The entries of a map by their keywords.
fn fields(what: &str, form: Edn) -> Result<BTreeMap<String, Edn>, Why> {
    let Edn::Map(pairs) = form else {
        return Err(format!("{what} must be a map, found {}", brief(&form)));
    };
    let named =
        |(key, value)| if let Edn::Keyword(name) = key { Some((name, value)) } else { None };
    Ok(pairs.into_iter().filter_map(named).collect())
}

fn process(form: &Edn) -> Result<Process, Why> {
    let nemesis = matches!(form, Edn::Keyword(word) if word == "nemesis");
    if nemesis { Ok(Process::Nemesis) } else { small(form).map(Process::Client) }
}

fn stage(form: &Edn) -> Result<Stage, Why> {
    let Edn::Keyword(word) = form else {
        return Err(format!(":type must be a keyword, found {}", brief(form)));
    };
    match word.as_str() {
        "invoke" => Ok(Stage::Invoke),
        "ok" => Ok(Stage::Ok),
        "fail" => Ok(Stage::Fail),
        "info" => Ok(Stage::Info),
        _ => Err(format!("unknown :type :{word}")),
    }
}

fn action(f: &str, value: Option<Edn>, seek_to_beginning: bool) -> Result<Action, Why> {
    let micro = match f {
        "send" => Micro::Send,
        "poll" => Micro::Poll,
        "txn" => Micro::Txn,
        "assign" => return Ok(Action::Assign { keys: keys(value)?, seek_to_beginning }),
        "subscribe" => return Ok(Action::Subscribe { keys: keys(value)? }),
        "debug-topic-partitions" => return Ok(Action::DebugTopicPartitions { keys: keys(value)? }),
        "crash" => return Ok(Action::Crash),
        _ => {
            return Ok(Action::Other {
                f: f.to_owned(),
                value: value.map_or_else(String::new, plain),
            });
        }
    };
    let mops = sequence(value.ok_or("a send, poll or txn has no :value")?)?;
    Ok(Action::Micro { f: micro, mops: mops.into_iter().map(mop).collect::<Result<_, _>>()? })
}

fn mop(form: Edn) -> Result<Mop, Why> {
    let mut parts = sequence(form)?.into_iter();
    let word = parts.next().map(name).unwrap_or_default();
    let mop = match (word.as_str(), parts.next(), parts.next()) {
        ("send", Some(key), Some(sent)) => {
            let Record { offset, value } = if matches!(sent, Edn::Int(_)) {
                Record { offset: None, value: Value(int(&sent)?) }
            } else {
                record(sent)?
            };
            Mop::Send { key: Key(small(&key)?), offset, value }
        }
        ("poll", None | Some(Edn::Nil), None) => Mop::Poll(None),
        ("poll", Some(seen), None) => Mop::Poll(Some(polled(seen)?)),
        (_, _, _) => {
            return Err(format!(
                "expected [:send key value] or [:poll records], found [:{word} …]"
            ));
        }
    };
    if parts.next().is_some() {
        return Err(format!("too many elements in [:{word} …]"));
    }
    Ok(mop)
}

fn polled(form: Edn) -> Result<Polled, Why> {
    let Edn::Map(pairs) = form else {
        return Err(format!("a poll result must be a map, found {}", brief(&form)));
    };
    let mut seen = Polled::new();
    for (key, records) in pairs {
        let records = sequence(records)?.into_iter().map(record).collect::<Result<_, _>>()?;
        if seen.insert(Key(small(&key)?), records).is_some() {
            return Err(format!("key {key} appears twice in a poll result"));
        }
    }
    Ok(seen)
}

fn record(form: Edn) -> Result<Record, Why> {
    match sequence(form)?.as_slice() {
        [Edn::Nil, value] => Ok(Record { offset: None, value: Value(int(value)?) }),
        [offset, value] => {
            Ok(Record { offset: Some(Offset(int(offset)?)), value: Value(int(value)?) })
        }
        _ => Err("a record must be an [offset value] pair".to_owned()),
    }
}

fn keys(form: Option<Edn>) -> Result<Vec<Key>, Why> {
    let forms = form.map_or(Ok(Vec::new()), sequence)?;
    forms.iter().map(|key| small(key).map(Key)).collect()
}

fn rebalances(form: Edn) -> Result<Vec<Vec<Key>>, Why> {
    let change = |form: Edn| {
        let Edn::Map(pairs) = form else {
            return Err(format!("a rebalance log entry must be a map, found {}", brief(&form)));
        };
        keys(
            pairs
                .into_iter()
                .find(|(name, _)| *name == Edn::Keyword("keys".to_owned()))
                .map(|(_, keys)| keys),
        )
    };
    sequence(form)?.into_iter().map(change).collect()
}

fn offsets(form: Edn) -> Result<BTreeMap<Key, Offset>, Why> {
    let Edn::Map(pairs) = form else {
        return Err(format!("offsets by key must be a map, found {}", brief(&form)));
    };
    pairs.iter().map(|(key, offset)| Ok((Key(small(key)?), Offset(int(offset)?)))).collect()
}

fn holds(form: Edn) -> Result<Vec<Holding>, Why> {
    let holding = |form: Edn| {
        let mut fields = fields("the value of :holds", form)?;
        let mut take = |name: &str| {
            fields.remove(name).ok_or_else(|| format!("the value of :holds has no :{name}"))
        };
        let generation = int(&take("generation")?)?;
        let generation = i32::try_from(generation)
            .map_err(|_| format!("generation {generation} is out of range"))?;
        Ok(Holding {
            group: name(take("group")?),
            member: name(take("member")?),
            generation,
            keys: keys(Some(take("keys")?))?,
        })
    };
    sequence(form)?.into_iter().map(holding).collect()
}

fn sequence(form: Edn) -> Result<Vec<Edn>, Why> {
    if let Edn::List(forms) | Edn::Vector(forms) | Edn::Set(forms) = form {
        return Ok(forms);
    }
    Err(format!("expected a sequence, found {}", brief(&form)))
}

fn int(form: &Edn) -> Result<i64, Why> {
    if let Edn::Int(number) = form {
        Ok(*number)
    } else {
        Err(format!("expected an integer, found {}", brief(form)))
    }
}

fn natural(form: &Edn) -> Result<u64, Why> {
    u64::try_from(int(form)?).map_err(|_| format!("{form} is negative"))
}

fn small(form: &Edn) -> Result<u32, Why> {
    u32::try_from(int(form)?).map_err(|_| format!("{form} is not a valid key or process number"))
}

/// A keyword or a string as its bare text; anything else as it is written.
fn name(form: Edn) -> String {
    if let Edn::Keyword(word) | Edn::Text(word) = form { word } else { form.to_string() }
}

/// As [`name`], but a keyword keeps its colon.
fn plain(form: Edn) -> String {
    if let Edn::Text(text) = form { text } else { form.to_string() }
}

/// The beginning of a form, for messages.
fn brief(form: &Edn) -> String {
    let text = form.to_string();
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
