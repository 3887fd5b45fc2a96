//! Reads the content of a single key.

use std::sync::Arc;

use bytes::Bytes;
use kv_router::{Call, TxnHandle, TxnOp};
use kv_task::{Store, mismatch};
use kv_types::id::Timestamp;
use kv_types::index::{Shape, Source};
use kv_types::program::Content;
use kv_types::values::{ErrorKind, HashOp, Head, KeyOp, Kind, Op, Output, StringOp};

use crate::link::{Link, Outcome};

/// The state that a query sees.
#[derive(Clone, Copy, Debug)]
pub(super) enum View {
    /// The newest one. One read needs no timestamp; before a second one this becomes `At`.
    Now,
    At(Timestamp),
    In {
        txn: TxnHandle,
        will_write: bool,
    },
}

/// The part of a value that is read.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Projection {
    source: Option<Source>,
    /// Empty unless the source is hashes.
    fields: Vec<Bytes>,
}

impl Projection {
    pub(super) fn new(source: Option<Source>, fields: Vec<Bytes>) -> Arc<Self> {
        Self { source, fields: if source == Some(Source::Fields) { fields } else { Vec::new() } }
            .into()
    }

    /// The part that an index reads.
    pub(super) fn of_index(shape: &Shape) -> Arc<Self> {
        let fields = shape.columns.iter().map(|column| column.place.clone().into());
        Self::new(Some(shape.source), fields.collect())
    }
}

pub(super) struct Fetcher<'a, S> {
    pub(super) link: &'a Link<S>,
    pub(super) view: View,
    pub(super) projection: &'a Arc<Projection>,
}

impl<S: Store> Fetcher<'_, S> {
    /// The result of a read; [`Output::None`] if the key has another type.
    async fn ask(&self, view: View, key: &Bytes, op: Op) -> Outcome<Output, S> {
        let key = self.link.key(key);
        let call: Call = match view {
            View::Now => Call::Run { key, op: op.into(), at: None },
            View::At(at) => Call::Run { key, op: op.into(), at: Some(at) },
            View::In { txn, will_write } => {
                // Two updates that both began with a shared lock would deadlock.
                let ops: Vec<Op> =
                    will_write.then_some(Op::Key(KeyOp::Claim)).into_iter().chain([op]).collect();
                Call::Txn { txn, op: TxnOp::Run { key, ops } }
            }
        };
        match self.link.done(call).await? {
            Err(error) if error.kind == ErrorKind::WrongType => Ok(Output::None),
            result => Ok(result?),
        }
    }

    /// The content of a key, if it is a row of the table.
    pub(super) async fn content(&self, key: &Bytes) -> Outcome<Option<Content>, S> {
        let string = || async {
            let output: Output = self.ask(self.view, key, Op::String(StringOp::Get)).await?;
            Outcome::<_, S>::Ok(if let Output::Bytes(string) = output {
                Some(string)
            } else {
                None
            })
        };
        match self.projection.source {
            Some(Source::Paths) => Ok(string().await?.map(Content::Document)),
            Some(_) => Ok(self.fields(key).await?.map(Content::Fields)),
            None => {
                let ask = |op: KeyOp| self.ask(self.view, key, Op::Key(op));
                let Output::Kind(kind) = ask(KeyOp::Kind).await? else { return Ok(None) };
                let (Output::Ints(facts), Output::Int(end)) =
                    (ask(KeyOp::Describe).await?, ask(KeyOp::ExpiresAt).await?)
                else {
                    mismatch()
                };
                let string: Option<Bytes> =
                    if kind == Kind::String { string().await? } else { None };
                let (expires, bytes) =
                    (end.try_into().ok(), facts.get(2).map_or(0, |size| size.unsigned_abs()));
                Ok(Some(Content::Head(Head {
                    kind,
                    expires,
                    has_expiring_fields: false,
                    bytes,
                    string,
                })))
            }
        }
    }

    /// The fields of a hash. One read tells them, unless all are missing: the hash may have others, or not exist.
    async fn fields(&self, key: &Bytes) -> Outcome<Option<Vec<Option<Bytes>>>, S> {
        let mut view: View = self.view;
        loop {
            let Output::Values(fields) =
                self.ask(view, key, Op::Hash(HashOp::Get(self.projection.fields.clone()))).await?
            else {
                return Ok(None);
            };
            if fields.iter().any(Option::is_some) {
                return Ok(Some(fields));
            }
            match (self.ask(view, key, Op::Hash(HashOp::Len)).await?, view) {
                (Output::Int(1..), View::Now) if !fields.is_empty() => {
                    view = View::At(self.link.timestamp().await?)
                }
                (Output::Int(1..), _) => return Ok(Some(fields)),
                _ => return Ok(None),
            }
        }
    }
}
