//! An etcd server under `kv verify`. A list is a value with a space after each element.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_etcd::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, TxnResponse, compare_target,
};

use super::Remote;
use crate::failure::Failure;
use crate::verify::{Step, Target, Unsuccessful};

/// The attempts of a transaction whose keys others change.
const ATTEMPTS_MAX: u32 = 20;
/// etcd's default limit of a transaction is 128 operations.
const DELETES_MAX: usize = 100;

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

fn put(key: &str, value: Bytes) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() }
}

impl Remote {
    fn txn(
        &mut self,
        compare: Vec<Compare>,
        success: Vec<RequestOp>,
    ) -> Result<TxnResponse, Unsuccessful> {
        self.call("KV/Txn", &TxnRequest { compare, success, failure: Vec::new() })
    }

    /// Reads the keys, and writes them if none has changed since.
    fn attempt(&mut self, steps: &[Step]) -> Result<Option<Vec<Vec<Bytes>>>, Unsuccessful> {
        let keys: BTreeSet<&str> =
            steps.iter().map(|(Step::Read(key) | Step::Append(key, _))| key.as_str()).collect();
        let read = self.txn(Vec::new(), keys.iter().map(|key| get(key).into()).collect());
        let mut found = read
            .map_err(|error| Unsuccessful { may_have_applied: false, ..error })?
            .responses
            .into_iter();
        let mut next =
            || found.next().and_then(|op| op.response_range?.kvs.pop()).unwrap_or_default();
        let old: BTreeMap<&str, KeyValue> = keys.into_iter().map(|key| (key, next())).collect();
        let (mut new, mut lists): (BTreeMap<&str, Bytes>, Vec<Vec<Bytes>>) = Default::default();
        for step @ (Step::Read(key) | Step::Append(key, _)) in steps {
            let value: Bytes =
                new.get(key.as_str()).unwrap_or_else(|| &old[key.as_str()].value).clone();
            lists.push(match step {
                Step::Read(_) => value
                    .split(|byte| *byte == b' ')
                    .filter(|it| !it.is_empty())
                    .map(Bytes::copy_from_slice)
                    .collect(),
                Step::Append(_, element) => {
                    new.insert(key, [&value[..], format!("{element} ").as_bytes()].concat().into());
                    Vec::new()
                }
            });
        }
        let unchanged = old.into_iter().map(|(key, KeyValue { mod_revision, .. })| Compare {
            key: key.to_owned().into(),
            target: compare_target::MOD,
            mod_revision,
            ..Compare::default()
        });
        let puts: Vec<RequestOp> =
            new.into_iter().map(|(key, value)| put(key, value).into()).collect();
        Ok((puts.is_empty() || self.txn(unchanged.collect(), puts)?.succeeded).then_some(lists))
    }
}

impl Target for Remote {
    fn get(&mut self, key: &str) -> Result<Option<Bytes>, Unsuccessful> {
        Ok(self.call::<RangeResponse>("KV/Range", &get(key))?.kvs.pop().map(|kv| kv.value))
    }

    fn put(&mut self, key: &str, value: &str) -> Result<(), Unsuccessful> {
        self.call::<PutResponse>("KV/Put", &put(key, value.to_owned().into())).map(drop)
    }

    fn cas(&mut self, key: &str, expected: &str, value: &str) -> Result<bool, Unsuccessful> {
        let compare = Compare {
            key: key.to_owned().into(),
            target: compare_target::VALUE,
            value: expected.to_owned().into(),
            ..Compare::default()
        };
        Ok(self.txn(vec![compare], vec![put(key, value.to_owned().into()).into()])?.succeeded)
    }

    fn transact(&mut self, steps: &[Step]) -> Result<Vec<Vec<Bytes>>, Unsuccessful> {
        (0..ATTEMPTS_MAX).find_map(|_| self.attempt(steps).transpose()).unwrap_or_else(|| {
            let failure: Box<Failure> =
                Failure::RolledBack("other clients kept changing its keys".into()).into();
            Err(Unsuccessful { may_have_applied: false, failure })
        })
    }

    fn delete(&mut self, keys: &[String]) -> Result<(), Unsuccessful> {
        let delete = |key: &String| {
            DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() }.into()
        };
        keys.chunks(DELETES_MAX)
            .try_for_each(|keys| self.txn(Vec::new(), keys.iter().map(delete).collect()).map(drop))
    }
}
