//! Notifier templates, in Go's syntax like Burrow's or in Jinja's.
//!
//! Any client can choose a group's name, so rendering keeps inserted values apart from the
//! template's own text, and [`Rendered`] escapes them for the place where they end up.

mod go;
mod layout;
mod rendered;

use anyhow::{Context as _, Result, anyhow};
use minijinja::Environment;
use regex::Regex;
pub(super) use rendered::Rendered;
use rendered::Sink;
use serde_json::Value;
use std::sync::LazyLock;

/// An action in which a word starts with `$` or is `.` or `.Field`. Every Go template that uses
/// data has one; Jinja has no such words.
static GO_ACTION: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"\{\{-?(?:(?:[^}"']|"[^"]*"|'[^']*')*[\s(|])?(?:\$|\.[A-Z\s}])"#)
        .expect("the pattern is valid")
});

/// A template whose syntax has been checked.
#[derive(Clone)]
pub(super) struct Template {
    source: String,
    is_go: bool,
}

impl Template {
    pub(super) fn new(source: &str) -> Result<Self> {
        let source = source.trim_start_matches('\u{feff}');
        let is_go = GO_ACTION.is_match(source);
        if is_go {
            go::parse(source, &Sink::default()).context("invalid Go template")?;
        } else {
            Environment::new()
                .template_from_str(source)
                .map_err(|e| anyhow!("invalid Jinja template: {e}"))?;
        }
        Ok(Self { source: source.to_owned(), is_go })
    }

    /// Renders it with `values`, a notification as JSON.
    pub(super) fn render(&self, values: &Value) -> Result<Rendered> {
        let extras = values["extras"].as_object().into_iter().flat_map(|extras| extras.values());
        let sink = Sink::trusting(extras.filter_map(Value::as_str));
        let outcome = if self.is_go {
            go::render(&self.source, values, &sink)
        } else {
            render_jinja(&self.source, values, &sink)
        };
        outcome.context("cannot render the template")?;
        Ok(sink.finish())
    }
}

/// The source may be a URL with a secret in it.
impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Template").field("is_go", &self.is_go).finish_non_exhaustive()
    }
}

fn render_jinja(source: &str, values: &Value, sink: &Sink) -> Result<()> {
    let (mut environment, marker) = (Environment::new(), sink.clone());
    environment.set_formatter(move |out, state, value| {
        let mut write = || minijinja::escape_formatter(out, state, value);
        if value.is_safe() { write() } else { marker.value(&value.to_string(), write) }
    });
    let template = environment.template_from_str(source).map_err(|e| anyhow!("{e}"))?;
    template
        .render_captured_to(minijinja::value::Serde(values), sink.clone())
        .map(drop)
        .map_err(|e| anyhow!("{e}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn values(group: &str) -> Value {
        let commit =
            json!({ "offset": 40, "timestamp": 1_795_417_200_250_i64, "observedAt": 5, "lag": 60 });
        let partition = json!({ "topic": "words", "partition": 2, "client_id": "c", "status": "STALL", "start": commit, "end": commit, "current_lag": 60 });
        let result = json!({ "group": group, "status": "ERR", "complete": 1.0, "partitions": [partition], "maxlag": partition, "totallag": 60 });
        json!({ "id": "e1", "start": 1_795_417_200_250_i64, "cluster": "shop", "group": group, "extras": { "Hook": "T0/B0" }, "result": result })
    }

    fn render(source: &str, group: &str) -> Rendered {
        Template::new(source).expect(source).render(&values(group)).expect(source)
    }

    #[test]
    fn go_templates_have_burrows_fields_methods_and_functions() {
        for (source, expected) in [
            (
                "{{.Cluster}} {{ .ID }} {{.Id}} {{index .Extras \"hook\"}} [{{index .Extras \
                 \"none\"}}]",
                "shop e1 e1 T0/B0 []",
            ),
            (
                "{{.Result.Status}} {{.Result.Status.String}} {{.Result.Complete}} \
                 {{.Result.TotalLag}}",
                "ERR ERR 1 60",
            ),
            (
                "{{if eq .Result.Status 2}}w{{else if gt .Result.Status 2}}e{{end}}{{if eq \
                 .Result.Status.String \"ERR\"}}!{{end}}",
                "e!",
            ),
            ("{{len .Result.Partitions}}", "1"),
            (
                "{{range $p := .Result.Partitions}}{{.Status.String}} {{$p.Topic}}:{{.Partition}} \
                 {{.Start.Offset}} {{.End.Lag.Value}}{{end}}",
                "STALL words:2 40 60",
            ),
            (
                "{{.Start.Format \"Mon, Jan 02, 2006 15:04:05 UTC\"}}",
                "Mon, Nov 23, 2026 07:00:00 UTC",
            ),
            (
                "{{.Start.UTC.Format \"2006-01-02T15:04:05.000Z07:00\"}} {{add .Start.Unix 1}}",
                "2026-11-23T07:00:00.250Z 1795417201",
            ),
            ("{{.Start}}", "2026-11-23 07:00:00.25 +0000 UTC"),
            ("{{formattimestamp .Result.Maxlag.End.Timestamp \"3:04PM\"}}", "7:00AM"),
            (
                "{{maxlag .Result.Maxlag}} {{divide (multiply (minus .Result.TotalLag 10) 3) 4}}",
                "60 37",
            ),
            ("{{.Result.Partitions | topicsbystatus | jsonencoder}}", r#"{"STALL":["words"]}"#),
            ("{{index (partitioncounts .Result.Partitions) \"stall\"}}", "1"),
            ("{{define \"s\"}}{{.Status.String}}{{end}}{{template \"s\" .Result}}", "ERR"),
        ] {
            assert_eq!(render(source, "g").plain(), expected, "{source}");
        }
        let encoded: Value =
            serde_json::from_str(&render("{{jsonencoder .Result}}", "g").plain()).expect("JSON");
        assert_eq!(encoded, values("g")["result"]);
        assert!(
            format!("{:#}", Template::new("{{.Group | shout}}").expect_err("unknown"))
                .contains("shout")
        );
    }

    #[test]
    fn a_group_name_is_one_component_of_a_url() {
        for source in [
            "http://a/{{ extras.Hook }}/{{ group }}?g={{ group }}",
            "http://a/{{.Extras.hook}}/{{.Group}}?g={{.Group}}",
        ] {
            assert_eq!(
                render(source, "a/b ?#&\n").url().unwrap(),
                "http://a/T0/B0/a%2Fb%20%3F%23%26%0A?g=a%2Fb%20%3F%23%26%0A"
            );
            assert!(render(source, "..").url().is_err(), "it would address another resource");
        }
        assert_eq!(
            render("http://a/?g={{.Group | urlquery}}", "a&b").url().unwrap(),
            "http://a/?g=a%26b"
        );
    }

    #[test]
    fn a_group_name_is_one_string_in_json() {
        let group = "say \"hi\"\\\n";
        for source in [
            r#"{"a":"\"", "g":"{{.Group}}", "n":{{.Result.TotalLag}}}"#,
            r#"{"a":"\"", "g":{{.Group | jsonencoder}}, "n":60}"#,
            r#"{"a":"\"", "g":"{{ group }}", "n":{{ result.totallag }}}"#,
            r#"{"a":"\"", "g":{{ group | tojson }}, "n":60}"#,
            r#"{% set name %}{{ group }}{% endset %}{"a":"\"", "g":{{ name | tojson }}, "n":60}"#,
        ] {
            let body: Value = serde_json::from_str(&render(source, group).json()).expect(source);
            assert_eq!(body, json!({ "a": "\"", "g": group, "n": 60 }), "{source}");
        }
    }
}
