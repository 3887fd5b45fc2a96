//! The commands on many keys of any types. Each holds one page of keys at a time.

mod delete;
mod list;
mod space;
mod undelete;

pub(crate) use delete::confirm_to;
pub(crate) use delete::{confirm, delete};
pub(crate) use list::{count, keys, walk};
pub(crate) use space::space;
pub(crate) use undelete::undelete;
