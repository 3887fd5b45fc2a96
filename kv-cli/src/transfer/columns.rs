//! The choice of columns in a file.

use kv_transfer::record::{COLUMNS, quoted};

/// The columns that are read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Columns<'a> {
    /// [`COLUMNS`], and no others.
    Own,
    /// A column of keys and one of values, among others.
    Named([&'a str; 2]),
}

impl<'a> Columns<'a> {
    pub(super) fn names(&self) -> &[&'a str] {
        match self {
            Self::Own => &COLUMNS,
            Self::Named(names) => names,
        }
    }

    /// The place of a column among the cells; none if it is left out.
    pub(super) fn place(self, name: &str) -> Result<Option<usize>, String> {
        let place = self.names().iter().position(|known| known.eq_ignore_ascii_case(name.trim()));
        // A scan prints versions, which no import can keep.
        match place.is_some() || name == "version" || matches!(self, Self::Named(_)) {
            true => Ok(place),
            false => Err(format!(
                "the column {} is not one of {}; use --table NAME to load all columns as rows, or \
                 --key and --value to select two",
                quoted(name.as_bytes()),
                COLUMNS.join(", ")
            )),
        }
    }
}
