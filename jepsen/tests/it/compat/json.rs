//! Compares JSON with what a release wrote. The tests of the simulator and the checker include this
//! file.

use serde_json::Value;

/// Equality, except that objects may have gained fields.
pub(crate) fn assert_contains(current: &Value, released: &Value, path: &str) {
    if let Some(fields) = released.as_object() {
        fields.iter().for_each(|(name, value)| {
            assert_contains(&current[name], value, &format!("{path}.{name}"))
        });
    } else if let Some(items) = released.as_array() {
        assert_eq!(current.as_array().map(Vec::len), Some(items.len()), "{path}");
        items.iter().enumerate().for_each(|(index, value)| {
            assert_contains(&current[index], value, &format!("{path}[{index}]"))
        });
    } else {
        assert_eq!(current, released, "{path}");
    }
}
