//! Joins the parts of a large response into one JSON object.
//!
//! ```text
//!   {"header":{…}}   {"kvs":[a,b]}   {"kvs":[c]}   {"count":"3"}   ─►   {"header":{…},"kvs":[a,b,c],"count":"3"}
//! ```
//! A part has either only the response's list, or only other fields. The parts with the list follow each other.

/// What the object ends with so far.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum JoinedObject {
    #[default]
    Nothing,
    Field,
    ListElement,
}

impl JoinedObject {
    /// Returns the bytes that continue the object with the fields of `part`.
    pub(super) fn add(&mut self, part: &[u8]) -> Vec<u8> {
        let fields = &part[1..part.len() - 1];
        let (before, text, end): (&[u8], _, _) = match (*self, fields.strip_suffix(b"]")) {
            _ if fields.is_empty() => return Vec::new(),
            (JoinedObject::ListElement, Some(list)) => {
                let elements = list.splitn(2, |byte| *byte == b'[').last().unwrap_or_default();
                (b",", elements, JoinedObject::ListElement)
            }
            (_, Some(list)) => (self.before_field(), list, JoinedObject::ListElement),
            (_, None) => (self.before_field(), fields, JoinedObject::Field),
        };
        *self = end;
        [before, text].concat()
    }

    fn before_field(self) -> &'static [u8] {
        match self {
            JoinedObject::Nothing => b"{",
            JoinedObject::Field => b",",
            JoinedObject::ListElement => b"],",
        }
    }

    /// Returns the bytes that close the object.
    pub(super) fn end(self) -> &'static [u8] {
        match self {
            JoinedObject::Nothing => b"{}",
            JoinedObject::Field => b"}",
            JoinedObject::ListElement => b"]}",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_become_one_object() {
        for (parts, whole) in [
            (
                r#"{"h":{}} {"l":[{"a":1}]} {"l":[{},{}]} {} {"n":"3"}"#,
                r#"{"h":{},"l":[{"a":1},{},{}],"n":"3"}"#,
            ),
            (r#"{"h":{}} {"l":[{}]} {}"#, r#"{"h":{},"l":[{}]}"#),
            (r#"{"h":{}} {} {}"#, r#"{"h":{}}"#),
        ] {
            let mut object = JoinedObject::default();
            let mut joined: Vec<u8> = parts.split(' ').flat_map(|part| object.add(part.as_bytes())).collect();
            joined.extend(object.end());
            assert_eq!(String::from_utf8_lossy(&joined), whole);
        }
    }
}
