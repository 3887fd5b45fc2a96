//! Compares the keys of a file's rows with each other and with the stored keys, before anything is written.

use kv_client::sql::Scalar;
use kv_client::{Bytes, ClientError};
use kv_router::CallError;
use kv_transfer::record::{Item, Record, quoted};

use super::TableImport;
use crate::failure::Failure;
use crate::output::warn;
use crate::session::Session;
use crate::temporary;
use crate::transfer::duplicates::Seen;

/// The line number that stands for a stored key whose value is not a row.
const STORED: u64 = 0;

/// The keys of the rows.
#[derive(Default)]
pub(crate) struct RowKeys {
    seen: Seen,
    /// The least and the greatest.
    bounds: Option<[Bytes; 2]>,
    /// False for hashes, and for a table whose paths begin with an array index.
    has_objects: bool,
}

impl RowKeys {
    pub(crate) fn add(
        &mut self,
        Record { key, item, .. }: &Record,
        line: u64,
    ) -> Result<(), Failure> {
        let [least, greatest] = self.bounds.get_or_insert_with(|| [key.clone(), key.clone()]);
        if *key < *least {
            least.clone_from(key);
        } else if *key > *greatest {
            greatest.clone_from(key);
        }
        self.has_objects |= matches!(item, Item::String(document) if document.starts_with(b"{\""));
        self.seen.add(key, line).map_err(temporary::failure)
    }

    /// The reason why the import would lose data, if there is one. Without a session, only the file is checked.
    pub(in crate::transfer) fn conflict(
        mut self,
        import: &TableImport,
        session: Option<&Session>,
    ) -> Result<Option<String>, Failure> {
        if let Some(session) = session {
            match self.add_stored(import, session) {
                // Grants can cover each row without covering the range between them.
                Err(Failure::Client(ClientError::Call {
                    call: CallError::Refused(refusal),
                    ..
                })) if refusal.is_denial() => {
                    warn(
                        session,
                        "you may not list the existing keys, so their types are not checked",
                    );
                }
                result => result?,
            }
        }
        Ok(self.seen.first_repeat().map_err(temporary::failure)?.map(|lines| match lines {
            [STORED, line] => format!(
                "line {line}: its key under {} already holds a value that is not a {}; \
                 delete that key, or use a table with another prefix",
                quoted(import.table.prefix().as_bytes()),
                if import.table.is_json() { "JSON object" } else { "hash" }
            ),
            // This usually means that the wrong column was chosen, and would silently drop rows.
            lines => import.repeated_key(lines),
        }))
    }

    /// Adds the stored keys that are not rows. The nodes filter them, which is much cheaper than a lookup per row.
    fn add_stored(&mut self, import: &TableImport, session: &Session) -> Result<(), Failure> {
        let Some(bounds) = self.bounds.take() else { return Ok(()) };
        let (mut sql, bounds) = (session.client.sql(), bounds.map(Scalar::Text));
        let mut select = |rest: &str| {
            sql.query(&format!("SELECT key FROM keys WHERE key BETWEEN ? AND ? {rest}"), &bounds)
        };
        if select("LIMIT 1")?.next_page()?.unwrap_or_default().is_empty() {
            return Ok(());
        }
        // Such a table is likely to show only a part of what another application has stored.
        if import.create.is_some() || !import.table.has_primary_key() {
            let text: String = format!(
                "keys under {} already exist; a row replaces the whole value of its key, including other fields",
                quoted(import.table.prefix().as_bytes())
            );
            warn(session, &text);
        }
        let mut others = select(match (import.table.is_json(), self.has_objects) {
            (true, true) => "AND substr(ltrim(value, ' \t\r\n'), 1, 1) IS NOT '{'",
            (true, false) => "AND type <> 'string'",
            (false, _) => "AND type <> 'hash'",
        })?;
        while let Some(page) = others.next_page()? {
            for row in page {
                if let [Scalar::Text(key)] = &row[..] {
                    self.seen.add(key, STORED).map_err(temporary::failure)?;
                }
            }
        }
        Ok(())
    }
}
