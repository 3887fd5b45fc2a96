//! Reads that wait for one connection travel as one request: gets as [`ClientRequest::ReadMany`], and the same index
//! read for several shards as [`ClientRequest::SelectMany`].
//!
//! The router does not know of this: each read keeps its own correlation, timeout and retries, and gets a reply of its
//! own. No read is delayed to fill a batch. One that the node skips is sent again alone, at once.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::slice;

use super::{ClientReply, ClientRequest, Context, ReplyFrame, RequestFrame};
use crate::op::{Key, Page};
use crate::read::{BATCH_KEYS_MAX, Lookup, Lookups, ReadTime};

/// The most bytes of keys in a batch, which so stays a request that a node reads without waiting for memory.
const KEY_BYTES_MAX: usize = 32 * 1024;
/// The most unanswered batches that are remembered. The router retries the reads of a forgotten one.
const SENT_MAX: usize = 1_024;

type Request = (RequestFrame, Context);

/// Reads that can travel together.
#[derive(Debug)]
struct Batch {
    time: ReadTime,
    members: Vec<Request>,
    key_count: usize,
    key_bytes: usize,
}

/// The batches of one connection.
#[derive(Debug, Default)]
pub struct ReadBatcher {
    gathered: Vec<Batch>,
    /// Batches of index reads. The members of each differ only in their shards.
    selects: Vec<Vec<Request>>,
    /// The members of each batch, by the correlation of the first one, which is also that of the batch.
    sent: BTreeMap<u64, Vec<Request>>,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "no other request joins a batch")]
fn reads_of(request: &ClientRequest) -> Option<(ReadTime, &[Key])> {
    match request {
        ClientRequest::Read { key, .. } => Some((ReadTime::Newest, slice::from_ref(key))),
        ClientRequest::ReadAt { key, at, .. } => Some((ReadTime::At(*at), slice::from_ref(key))),
        ClientRequest::ReadMany { keys, time } => Some((*time, keys)),
        _ => None,
    }
}

fn keys_of((request, _): &Request) -> &[Key] {
    reads_of(&request.body).map_or(&[], |(_, keys)| keys)
}

/// Returns whether a node treats two requests alike. The origin only matters to the audit log of a denial, which
/// concerns the first member alone.
fn are_alike(one: &Context, other: &Context) -> bool {
    let is_same_caller: bool = one.caller == other.caller || planted!(BatchMixesCallers);
    is_same_caller && one.priority == other.priority && one.user == other.user
}

/// Returns whether an index read can join a batch.
fn joins_selects(members: &[Request], (request, context): &Request) -> bool {
    let (first, first_context) = &members[0];
    let (
        ClientRequest::Select { select, is_issued, .. },
        ClientRequest::Select { select: first_select, is_issued: is_first_issued, .. },
    ) = (&request.body, &first.body)
    else {
        return false;
    };
    members.len() < select.batch_shards_max()
        && is_issued == is_first_issued
        && select == first_select
        && are_alike(first_context, context)
}

/// The request that stands for index reads of several shards.
fn select_many(members: &[Request]) -> ClientRequest {
    let shard_of = |(request, _): &Request| {
        let ClientRequest::Select { shard, .. } = request.body else { return None };
        Some(shard)
    };
    let ClientRequest::Select { select, is_issued, .. } = members[0].0.body.clone() else {
        unreachable!("only index reads join such a batch");
    };
    let shards = members.iter().filter_map(shard_of).collect();
    ClientRequest::SelectMany { shards, select, is_issued }
}

impl ReadBatcher {
    /// Keeps a read until [`ReadBatcher::take`]. Returns any other request.
    pub fn push(&mut self, (request, context): Request) -> Option<Request> {
        // A traced request has a span of its own.
        if context.trace_id.is_some() {
            return Some((request, context));
        }
        if let ClientRequest::Select { select, .. } = &request.body
            && select.batch_shards_max() > 1
        {
            self.push_select((request, context));
            return None;
        }
        let Some((time, keys)) = reads_of(&request.body) else {
            return Some((request, context));
        };
        let (key_count, key_bytes) = (keys.len(), keys.iter().map(|key| key.bytes.len()).sum());
        let fits = |batch: &&mut Batch| {
            batch.time == time
                && batch.key_count + key_count <= BATCH_KEYS_MAX
                && batch.key_bytes + key_bytes <= KEY_BYTES_MAX
                && are_alike(&batch.members[0].1, &context)
        };
        match self.gathered.iter_mut().rev().find(fits) {
            Some(batch) => {
                batch.key_count += key_count;
                batch.key_bytes += key_bytes;
                batch.members.push((request, context));
            }
            None => {
                let members: Vec<Request> = alloc::vec![(request, context)];
                self.gathered.push(Batch { time, members, key_count, key_bytes });
            }
        }
        None
    }

    fn push_select(&mut self, read: Request) {
        // The reads of one lookup come in a row, so the search begins at the end.
        match self.selects.iter_mut().rev().find(|members| joins_selects(members, &read)) {
            Some(members) => members.push(read),
            None => self.selects.push(alloc::vec![read]),
        }
    }

    /// The next request for the reads that were kept.
    pub fn take(&mut self) -> Option<Request> {
        if !self.selects.is_empty() {
            let members = self.selects.remove(0);
            return self.send(members, select_many);
        }
        if self.gathered.is_empty() {
            return None;
        }
        let Batch { time, members, key_count, .. } = self.gathered.remove(0);
        self.send(members, |members| {
            let mut keys: Vec<Key> = Vec::with_capacity(key_count);
            members.iter().for_each(|member| keys.extend_from_slice(keys_of(member)));
            ClientRequest::ReadMany { keys, time }
        })
    }

    /// The request for a batch, whose members are remembered until its reply. A single read travels as it is.
    fn send(
        &mut self,
        mut members: Vec<Request>,
        combine: impl FnOnce(&[Request]) -> ClientRequest,
    ) -> Option<Request> {
        if members.len() == 1 {
            return members.pop();
        }
        let body = combine(&members);
        let (correlation, mut context) = (members[0].0.correlation, members[0].1.clone());
        // The batch is too late only if all of its members are.
        context.time_left = members
            .iter()
            .try_fold(core::time::Duration::ZERO, |most, (_, it)| Some(most.max(it.time_left?)));
        self.sent.insert(correlation, members);
        if self.sent.len() > SENT_MAX {
            self.sent.pop_first();
        }
        Some((RequestFrame { correlation, body }, context))
    }

    /// Adds the replies that a reply stands for. Returns the requests that must be sent again, without this batcher.
    pub fn split(&mut self, reply: ReplyFrame, replies: &mut Vec<ReplyFrame>) -> Vec<Request> {
        let mut members: Vec<Request> = self.sent.remove(&reply.correlation).unwrap_or_default();
        let (at, mut results) = match (reply.body, members.is_empty()) {
            (ClientReply::ReadMany(Lookups { at, results }), false) => (at, results.into_iter()),
            (ClientReply::Pages(pages), false) => return split_pages(members, pages, replies),
            // The refusal of a batch answers its first member. The others may fare better.
            (body, _) => {
                replies.push(ReplyFrame { body, ..reply });
                return members.split_off(members.len().min(1));
            }
        };
        members.retain(|(RequestFrame { correlation, body }, _)| {
            let body: ClientReply = if let ClientRequest::ReadMany { keys, .. } = body {
                let results: Vec<Lookup> = results.by_ref().take(keys.len()).collect();
                if results.iter().all(|result| *result == Lookup::Skipped) {
                    return true;
                }
                ClientReply::ReadMany(Lookups { at, results })
            } else {
                match results.next().unwrap_or(Lookup::Skipped) {
                    Lookup::Found(found) => ClientReply::Read(Some(found)),
                    Lookup::Missing => ClientReply::Read(None),
                    Lookup::Skipped if planted!(SkippedKeyMissing) => ClientReply::Read(None),
                    Lookup::Skipped => return true,
                }
            };
            replies.push(ReplyFrame { correlation: *correlation, body });
            false
        });
        members
    }
}

/// Adds a reply for each index read that has a page. Returns the others.
fn split_pages(
    mut members: Vec<Request>,
    pages: Vec<Option<Page>>,
    replies: &mut Vec<ReplyFrame>,
) -> Vec<Request> {
    let mut pages = pages.into_iter();
    members.retain(|(request, _)| {
        let mut page = pages.next().flatten();
        planted!(SkippedShardEmpty, page = page.or(Some(Page::default())));
        let Some(page) = page else { return true };
        replies
            .push(ReplyFrame { correlation: request.correlation, body: ClientReply::Page(page) });
        false
    });
    members
}
