//! Turns the `Debug` output of values in a failure message into plain words.
//!
//! Checks quote requests, replies and states of dozens of types. One rendering for all of them stays consistent, and
//! does not go stale when a type gains a field.

use std::time::Duration;

/// The types of ids that have a short form everywhere else.
const PREFIXES: [(&str, &str); 2] = [("NodeId", "n"), ("ShardId", "s")];
/// Fields with these values say nothing.
const EMPTY: [&str; 4] = ["none", "false", "[]", "{}"];

/// For example, `Put { node: NodeId(2), ttl: None }` becomes `put (node n2)`. Quoted text stays as it is.
#[must_use]
pub fn readable(text: &str) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some(first) = rest.chars().next() {
        let word_end = rest.find(|it: char| !it.is_alphanumeric() && it != '_');
        let (word, after) = rest.split_at(word_end.unwrap_or(rest.len()));
        let is_type = first.is_ascii_uppercase() && word.contains(char::is_lowercase);
        let group =
            after.strip_prefix(" {").or_else(|| after.strip_prefix('(')).filter(|_| is_type);
        if let Some((parts, tail)) = group.and_then(parts_of) {
            result +=
                &if after.starts_with('(') { tuple(word, &parts) } else { record(word, &parts) };
            rest = tail;
            continue;
        }
        let length =
            if first == '"' { quoted_length(rest) } else { word.len().max(first.len_utf8()) };
        match &rest[..length] {
            "b" if after.starts_with('"') => {}
            "None" => result += "none",
            other => result += other,
        }
        rest = &rest[length..];
    }
    result
}

/// The length of the string literal at the start, or of its quote if it has no end.
fn quoted_length(text: &str) -> usize {
    let mut is_escaped = true;
    let is_end = |byte: u8| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && byte == b'\\';
        !was_escaped && byte == b'"'
    };
    text.bytes().position(is_end).unwrap_or(0) + 1
}

/// Splits a list at its commas, up to its closing bracket. Also returns the text after that.
fn parts_of(text: &str) -> Option<(Vec<&str>, &str)> {
    let (mut parts, mut start, mut at, mut depth) = (Vec::new(), 0, 0, 0_u32);
    loop {
        match text.as_bytes().get(at)? {
            b'"' => at += quoted_length(&text[at..]) - 1,
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' if depth > 0 => depth -= 1,
            end @ (b',' | b')' | b']' | b'}') if depth == 0 => {
                parts.push(text[start..at].trim());
                start = at + 1;
                if *end != b',' {
                    return Some((parts, &text[start..]));
                }
            }
            _ => {}
        }
        at += 1;
    }
}

fn tuple(name: &str, parts: &[&str]) -> String {
    let inner = readable(&parts.join(", "));
    match (name, inner.parse::<u64>(), PREFIXES.iter().find(|(id, _)| *id == name)) {
        ("Some" | "Ok", ..) => inner,
        ("Err", ..) => format!("the error {inner}"),
        ("Instant", Ok(nanos), _) => format!("{:.6} s", Duration::from_nanos(nanos).as_secs_f64()),
        (_, _, Some((_, prefix))) => format!("{prefix}{inner}"),
        _ if parts.len() == 1 => format!("{} {inner}", words(name)),
        _ => format!("{} ({inner})", words(name)),
    }
}

fn record(name: &str, parts: &[&str]) -> String {
    let field = |part: &&str| {
        let (field, value) = part.split_once(": ")?;
        let (field, value) = (field.replace('_', " "), readable(value));
        match value.as_str() {
            _ if EMPTY.contains(&value.as_str()) => None,
            "true" => Some(field),
            _ if value.starts_with(&field) => Some(value),
            _ => Some(format!("{field} {value}")),
        }
    };
    match parts.iter().filter_map(field).collect::<Vec<String>>().join(", ") {
        fields if fields.is_empty() => words(name),
        fields => format!("{} ({fields})", words(name)),
    }
}

/// `KeyspaceId` becomes `keyspace`, and `UnknownOutcome` becomes `unknown outcome`.
fn words(name: &str) -> String {
    let mut words = String::new();
    for letter in name.strip_suffix("Id").unwrap_or(name).chars() {
        words.extend((letter.is_uppercase() && !words.is_empty()).then_some(' '));
        words.push(letter.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::readable;

    #[test]
    fn values_become_words_and_quoted_text_stays() {
        let key = r#"Key { keyspace: KeyspaceId(5), bytes: b"Some(a), \"}" }"#;
        let text = format!(
            "c1 got Ok(Served {{ key: {key}, nodes: [NodeId(1)], token: None, is_late: true }})"
        );
        let expected =
            r#"c1 got served (key (keyspace 5, bytes "Some(a), \"}"), nodes [n1], is late)"#;
        assert_eq!(readable(&text), expected);
        assert_eq!(
            readable("Err(UnknownOutcome { at: Instant(1500000000) })"),
            "the error unknown outcome (at 1.500000 s)"
        );
        for plain in ["COUNT(*) is 3 (not 2)", "Some(cut off", "a \"quote é"] {
            assert_eq!(readable(plain), plain);
        }
    }
}
