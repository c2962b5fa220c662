//! The report as a self-contained HTML page.

use super::data::Report;

const FRAME: &str = include_str!("page/frame.html");
const STYLES: &str = include_str!("page/style.css");
/// The scripts, in dependency order.
const SCRIPTS: [&str; 4] = [
    include_str!("page/view.js"),
    include_str!("page/chart.js"),
    include_str!("page/tooltip.js"),
    include_str!("page/main.js"),
];

/// Renders the page.
#[must_use]
pub fn page(report: &Report) -> String {
    let data = serde_json::to_string(report).expect("plain data has a JSON form");
    // The data is inserted last, so that no text of a run is mistaken for a placeholder.
    let (before, after) = FRAME.split_once("/*DATA*/").expect("the frame has a data placeholder");
    let title = format!("seed {}", report.seed);
    let before = before.replace("/*STYLE*/", STYLES).replace("/*TITLE*/", &title);
    format!("{before}{}{}", escape(&data), after.replace("/*SCRIPTS*/", &SCRIPTS.concat()))
}

/// Escapes JSON for a script element, so that it cannot end the element or begin a comment.
fn escape(json: &str) -> String {
    json.replace('<', "\\u003c")
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn embedded_data_cannot_close_the_script_element() {
        let json = serde_json::to_string("a </script> b <!-- c").expect("a string");
        let escaped = escape(&json);
        assert!(!escaped.contains('<'));
        assert_eq!(
            serde_json::from_str::<String>(&escaped).expect("still JSON"),
            "a </script> b <!-- c"
        );
    }
}
