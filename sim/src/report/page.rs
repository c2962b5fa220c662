//! The report as a self-contained HTML page.

use super::data::Sheet;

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
pub fn page(sheet: &Sheet) -> String {
    let data = serde_json::to_string(sheet).expect("plain data has a JSON form");
    // The data is inserted last, so that no text of a run is mistaken for a placeholder.
    let (before, behind) =
        FRAME.split_once("/*DATA*/").expect("the frame has a place for the data");
    let title = format!("seed {}", sheet.seed);
    let before = before.replace("/*LOOKS*/", STYLES).replace("/*TITLE*/", &title);
    format!("{before}{}{}", safe(&data), behind.replace("/*DRAWS*/", &SCRIPTS.concat()))
}

/// Escapes JSON for a script element, so that it cannot end the element or begin a comment.
fn safe(json: &str) -> String {
    json.replace('<', "\\u003c")
}

#[cfg(test)]
mod tests {
    use super::safe;

    #[test]
    fn no_text_of_a_run_ends_the_script() {
        let json = serde_json::to_string("a </script> b <!-- c").expect("a string");
        let safe = safe(&json);
        assert!(!safe.contains('<'));
        assert_eq!(
            serde_json::from_str::<String>(&safe).expect("still JSON"),
            "a </script> b <!-- c"
        );
    }
}
