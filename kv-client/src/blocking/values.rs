//! The handles of typed values.

use bytes::Bytes;

use super::{Client, Snapshot, Transaction};
use crate::values::{
    AnyKey, Blocking, Counter, Handle, Hash, List, Output, Request, Runner, Set, SortedSet, Stream,
    Text, handles,
};

handles!(Client, &Self, Blocking<'static>);
handles!(Snapshot, &Self, Blocking<'static>);
handles!(Transaction, &mut Self, Blocking<'_>);
