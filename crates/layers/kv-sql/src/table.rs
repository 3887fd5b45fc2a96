//! Tables: names and types for the values below a prefix.

use kv_types::index::{ColumnType, Source};
use kv_types::program::Input;

/// The name of the table of all keys.
pub(crate) const KEYS: &str = "keys";
/// The name of the first column of every table.
pub(crate) const KEY: &str = "key";

/// A view of the keys below a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The name, in lower case.
    pub name: String,
    pub(crate) prefix: String,
    /// None for the table of all keys.
    pub(crate) source: Option<Source>,
    /// The first is the key.
    pub(crate) columns: Vec<(String, Input)>,
}

/// The type of an input.
pub(crate) fn type_of(input: &Input) -> ColumnType {
    match input {
        Input::Column(column) => column.kind,
        Input::Size | Input::Expiry => ColumnType::Integer,
        Input::Key | Input::Value | Input::Type => ColumnType::Text,
    }
}

/// The field or path of a column that names none.
pub(crate) fn usual_place(source: Source, name: &str) -> String {
    match source {
        Source::Paths if name.contains(['.', '[', '*']) => format!("$.\"{name}\""),
        // The same as in `kv index create`, whose indexes must fit.
        Source::Paths => format!("$.{name}"),
        _ => name.to_owned(),
    }
}

fn quote(text: &str, quote: &str) -> String {
    [quote, &text.replace(quote, &quote.repeat(2)), quote].concat()
}

impl Table {
    pub(crate) fn of_all_keys() -> Self {
        let columns = [
            (KEY, Input::Key),
            ("type", Input::Type),
            ("size", Input::Size),
            ("expires", Input::Expiry),
            ("value", Input::Value),
        ];
        let columns = columns.map(|(name, input)| (name.to_owned(), input)).into();
        Self { name: KEYS.to_owned(), prefix: String::new(), source: None, columns }
    }

    /// The names of the columns, from `key` on.
    pub fn column_names(&self) -> impl Iterator<Item = &str> + Clone {
        self.columns.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn source_name(&self) -> &'static str {
        self.source.map_or("ALL", |source| if source == Source::Paths { "JSON" } else { "HASH" })
    }

    /// The columns behind the key as a definition lists them, with their names between `quotes`.
    pub(crate) fn column_list(&self, quotes: &str) -> String {
        let describe = |(name, input): &(String, Input)| {
            let place: String = match (input, self.source) {
                (Input::Column(column), Some(source))
                    if column.place != usual_place(source, name) =>
                {
                    let word: &str = if source == Source::Paths { "PATH" } else { "FIELD" };
                    format!(" {word} {}", quote(&column.place, "'"))
                }
                _ => String::new(),
            };
            format!("{} {}{place}", quote(name, quotes), type_of(input).name().to_uppercase())
        };
        self.columns[1..].iter().map(describe).collect::<Vec<String>>().join(", ")
    }

    /// The statement that is stored. All names are quoted, so the keywords of later releases do not break it.
    pub(crate) fn definition(&self) -> String {
        let (name, prefix) = (quote(&self.name, "\""), quote(&self.prefix, "'"));
        format!(
            "CREATE TABLE {name} ({}) ON {} PREFIX {prefix}",
            self.column_list("\""),
            self.source_name()
        )
    }
}
