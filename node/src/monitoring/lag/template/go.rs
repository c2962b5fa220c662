//! Burrow's templates: Go's `text/template` with Burrow's field names and helper functions.
//!
//! The engine has only maps, lists and scalars, while Burrow's values have methods and its status
//! is both a number and a name. The parse tree is therefore rewritten: method calls become function
//! calls, and a status that is compared with a number is converted first.

use super::{Sink, layout};
use anyhow::{Result, anyhow};
use gotmpl::parse::{CommandNode, Expr, ListNode, Node, PipeNode, Pos};
use gotmpl::{Template, TemplateError, Value};
use jiff::Timestamp;
use klamm_client::lag::Status;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "notifier";
/// How Go prints a time.
const TIME_LAYOUT: &str = "2006-01-02 15:04:05.999 -0700 MST";
const STATUSES: [Status; 7] = [
    Status::NotFound,
    Status::Ok,
    Status::Warn,
    Status::Err,
    Status::Stop,
    Status::Stall,
    Status::Rewind,
];

/// The fields of a group's status: their names in JSON and in Go.
const FIELDS: &[(&str, &str)] = &[
    ("client_id", "ClientID"),
    ("cluster", "Cluster"),
    ("complete", "Complete"),
    ("current_lag", "CurrentLag"),
    ("deleted_unread", "DeletedUnread"),
    ("end", "End"),
    ("group", "Group"),
    ("lag", "Lag"),
    ("maxlag", "Maxlag"),
    ("observedAt", "ObservedTimestamp"),
    ("offset", "Offset"),
    ("owner", "Owner"),
    ("partition", "Partition"),
    ("partition_count", "TotalPartitions"),
    ("partitions", "Partitions"),
    ("start", "Start"),
    ("status", "Status"),
    ("timestamp", "Timestamp"),
    ("topic", "Topic"),
    ("totallag", "TotalLag"),
];

const COMPARISONS: [&str; 6] = ["eq", "ne", "lt", "le", "gt", "ge"];
/// Functions whose result is already escaped.
const ESCAPERS: [&str; 3] = ["html", "js", "urlquery"];
const OTHER_BUILTINS: [&str; 10] =
    ["and", "call", "index", "len", "not", "or", "print", "printf", "println", "slice"];
/// Methods and fields that yield the value they are applied to, as it is represented here.
const IDENTITIES: [&str; 4] = ["String", "Value", "UTC", "Local"];
const TIME_METHODS: [&str; 3] = ["Format", "Unix", "UnixMilli"];

/// Returns `None` for arguments of the wrong number or type.
type Function = fn(&[Value]) -> Option<Value>;

/// Burrow's helpers, then the functions that only the rewritten tree calls.
const FUNCTIONS: &[(&str, Function)] = &[
    ("jsonencoder", |args| Some(to_json(args.first()?).to_string().into())),
    ("topicsbystatus", topics_by_status),
    ("partitioncounts", partition_counts),
    ("add", |args| arithmetic(args, i64::checked_add)),
    ("minus", |args| arithmetic(args, i64::checked_sub)),
    ("multiply", |args| arithmetic(args, i64::checked_mul)),
    ("divide", |args| arithmetic(args, i64::checked_div)),
    ("maxlag", |args| {
        Some(Value::Int(to_json(args.first()?)["current_lag"].as_i64().unwrap_or(0)))
    }),
    ("formattimestamp", |args| {
        Some(
            layout::format(
                Timestamp::from_millisecond(args.first()?.as_int()?).ok()?,
                text(args.get(1)?)?,
            )
            .into(),
        )
    }),
    ("Format", |args| Some(layout::format(time(args.first()?)?, text(args.get(1)?)?).into())),
    ("Unix", |args| Some(Value::Int(time(args.first()?)?.as_second()))),
    ("UnixMilli", |args| Some(Value::Int(time(args.first()?)?.as_millisecond()))),
    ("StatusNumber", status_number),
];
/// The function that writes an action's result to the sink.
const EMIT: &str = "Emit";

pub(super) fn render(source: &str, values: &Json, sink: &Sink) -> Result<()> {
    parse(source, sink)?
        .execute_template(&mut sink.clone(), NAME, &data(values))
        .map_err(|e| anyhow!("{e}"))
}

/// Parses a template whose values will be written to `sink`.
pub(super) fn parse(source: &str, sink: &Sink) -> Result<Template> {
    let sink = sink.clone();
    let mut template = Template::new(NAME).func(EMIT, move |args| {
        let text = args
            .first()
            .filter(|value| !matches!(value, Value::Nil))
            .map(ToString::to_string)
            .unwrap_or_default();
        sink.value(&text, || sink.push(&text));
        Ok("".into())
    });
    for &(name, function) in FUNCTIONS {
        template = template.func(name, move |args| {
            function(args)
                .ok_or_else(|| TemplateError::Exec(format!("invalid arguments for {name}")))
        });
    }
    template = template.parse(source).map_err(|e| anyhow!("{e}"))?;
    let trees: Vec<_> = template
        .templates()
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), template.lookup(name)?.clone())))
        .collect();
    for (name, mut tree) in trees {
        rewrite_list(&mut tree)?;
        template = template.add_parse_tree(&name, tree);
    }
    Ok(template)
}

fn rewrite_list(list: &mut ListNode) -> Result<()> {
    for node in &mut list.nodes {
        match node {
            Node::List(list) => rewrite_list(list)?,
            Node::Define(define) => rewrite_list(&mut define.body)?,
            Node::Template(call) => call.pipe.iter_mut().try_for_each(rewrite_pipe)?,
            Node::If(branch) | Node::Range(branch) | Node::With(branch) => {
                rewrite_pipe(&mut branch.pipe)?;
                rewrite_list(&mut branch.body)?;
                branch.else_body.iter_mut().try_for_each(rewrite_list)?;
            }
            Node::Action(action) => {
                rewrite_pipe(&mut action.pipe)?;
                if action.pipe.decl.is_empty()
                    && !action.pipe.commands.last().is_some_and(|last| calls(last, &ESCAPERS))
                {
                    action.pipe.commands.push(call(action.pos, EMIT, Vec::new()));
                }
            }
            Node::Text(_) | Node::Break(_) | Node::Continue(_) => {}
        }
    }
    Ok(())
}

fn rewrite_pipe(pipe: &mut PipeNode) -> Result<()> {
    for command in &mut pipe.commands {
        let has_number = command.args.iter().any(|arg| matches!(arg, Expr::Number(..)));
        let compares_with_number = has_number && calls(command, &COMPARISONS);
        for (nth, mut arg) in std::mem::take(&mut command.args).into_iter().enumerate() {
            match rewrite_expr(&mut arg)? {
                Some(method) if nth == 0 => {
                    command.args = call(command.pos, method, vec![arg]).args
                }
                Some(method) => command.args.push(nested_call(method, arg)),
                None if nth > 0 && compares_with_number => {
                    command.args.push(nested_call("StatusNumber", arg))
                }
                None => command.args.push(arg),
            }
        }
    }
    Ok(())
}

/// Removes the methods from the end of a chain of fields, and returns the one that must be called
/// on the rest.
fn rewrite_expr(expr: &mut Expr) -> Result<Option<&'static str>> {
    let fields = match expr {
        Expr::Field(_, fields) | Expr::Variable(_, _, fields) => fields,
        Expr::Chain(_, inner, fields) => {
            rewrite_expr(inner)?;
            fields
        }
        Expr::Pipe(_, pipe) => return rewrite_pipe(pipe).map(|()| None),
        Expr::Identifier(pos, name) => {
            let mut known = FUNCTIONS
                .iter()
                .map(|(name, _)| name)
                .chain(&COMPARISONS)
                .chain(&ESCAPERS)
                .chain(&OTHER_BUILTINS);
            let is_known = known.any(|known| *known == name.as_str());
            return if is_known {
                Ok(None)
            } else {
                Err(anyhow!("line {}: unknown function `{name}`", pos.line))
            };
        }
        Expr::Dot(_) | Expr::String(..) | Expr::Number(..) | Expr::Bool(..) | Expr::Nil(_) => {
            return Ok(None);
        }
    };
    let method = TIME_METHODS
        .into_iter()
        .find(|method| fields.last().is_some_and(|last| last.as_str() == *method));
    fields.retain(|field| !IDENTITIES.contains(&field.as_str()) && method != Some(field.as_str()));
    if matches!(expr, Expr::Field(_, fields) if fields.is_empty()) {
        *expr = Expr::Dot(expr.pos());
    }
    Ok(method)
}

fn calls(command: &CommandNode, functions: &[&str]) -> bool {
    matches!(command.args.first(), Some(Expr::Identifier(_, name)) if functions.contains(&name.as_str()))
}

fn call(pos: Pos, function: &str, args: Vec<Expr>) -> CommandNode {
    CommandNode {
        pos,
        args: [Expr::Identifier(pos, function.into())].into_iter().chain(args).collect(),
    }
}

/// `(function arg)`
fn nested_call(function: &str, arg: Expr) -> Expr {
    let pos = arg.pos();
    Expr::Pipe(
        pos,
        PipeNode {
            pos,
            decl: Vec::new(),
            commands: vec![call(pos, function, vec![arg])],
            is_assign: false,
        },
    )
}

/// A notification with Burrow's field names.
fn data(values: &Json) -> Value {
    let start = values["start"]
        .as_i64()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or_default();
    let extras = values["extras"].as_object().into_iter().flatten();
    let extras: BTreeMap<String, Value> =
        extras.map(|(name, value)| (name.to_lowercase(), from_json(value, &[]))).collect();
    let fields = [
        ("Cluster", from_json(&values["cluster"], &[])),
        ("Group", from_json(&values["group"], &[])),
        ("ID", from_json(&values["id"], &[])),
        // One of Burrow's sample templates spells it this way.
        ("Id", from_json(&values["id"], &[])),
        ("Start", layout::format(start, TIME_LAYOUT).into()),
        ("Extras", extras.into()),
        ("Result", from_json(&values["result"], FIELDS)),
    ];
    BTreeMap::from(fields.map(|(name, value)| (name.to_owned(), value))).into()
}

/// Converts JSON, renaming the keys that `names` lists.
fn from_json(json: &Json, names: &[(&str, &str)]) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => number
            .as_i64()
            .map_or_else(|| Value::Float(number.as_f64().unwrap_or_default()), Value::Int),
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => {
            items.iter().map(|item| from_json(item, names)).collect::<Vec<_>>().into()
        }
        Json::Object(fields) => {
            let rename = |key: &str| {
                names.iter().find(|(json, _)| *json == key).map_or(key, |(_, go)| *go).to_owned()
            };
            fields
                .iter()
                .map(|(key, value)| (rename(key), from_json(value, names)))
                .collect::<BTreeMap<_, _>>()
                .into()
        }
    }
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Nil | Value::Function(_) => Json::Null,
        Value::Bool(truth) => json!(truth),
        Value::Int(number) => json!(number),
        Value::Uint(number) => json!(number),
        Value::Float(number) => json!(number),
        Value::String(text) => Json::from(&**text),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(fields) => {
            let rename = |key: &str| {
                FIELDS.iter().find(|(_, go)| *go == key).map_or(key, |(json, _)| *json).to_owned()
            };
            fields.iter().map(|(key, value)| (rename(key), to_json(value))).collect()
        }
    }
}

fn text(value: &Value) -> Option<&str> {
    if let Value::String(text) = value { Some(text) } else { None }
}

fn time(value: &Value) -> Option<Timestamp> {
    Timestamp::strptime("%Y-%m-%d %H:%M:%S%.f %z UTC", text(value)?).ok()
}

fn arithmetic(args: &[Value], operation: fn(i64, i64) -> Option<i64>) -> Option<Value> {
    let [a, b] = args else { return None };
    operation(a.as_int()?, b.as_int()?).map(Value::Int)
}

/// The number of a status; any other value unchanged.
fn status_number(args: &[Value]) -> Option<Value> {
    let value = args.first()?;
    let status = STATUSES.into_iter().find(|status| text(value) == Some(status.name()));
    Some(status.map_or_else(|| value.clone(), |status| Value::Int(status.number().into())))
}

fn topics_by_status(args: &[Value]) -> Option<Value> {
    let partitions = to_json(args.first()?);
    let mut topics = BTreeMap::<&str, BTreeSet<&str>>::new();
    for partition in partitions.as_array()? {
        topics
            .entry(partition["status"].as_str()?)
            .or_default()
            .insert(partition["topic"].as_str()?);
    }
    Some(from_json(&json!(topics), &[]))
}

fn partition_counts(args: &[Value]) -> Option<Value> {
    let mut counts =
        BTreeMap::from(["warn", "stop", "stall", "rewind", "unknown"].map(|status| (status, 0)));
    for partition in to_json(args.first()?).as_array()? {
        if let Some(count) = counts.get_mut(partition["status"].as_str()?.to_lowercase().as_str()) {
            *count += 1;
        }
    }
    Some(from_json(&json!(counts), &[]))
}
