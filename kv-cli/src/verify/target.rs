//! What a test needs of a server, and how this store provides it.

use kv_client::blocking::{Client, Transaction};
use kv_client::{Bytes, ClientError, Expect, Found, Value, WriteBatch};

use crate::failure::Failure;

/// A step of a transaction on a list.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Append(String, u64),
    Read(String),
}

/// An operation that has not succeeded.
#[derive(Debug)]
pub(crate) struct Unsuccessful {
    /// True unless it certainly had no effect. Claiming that wrongly would cause a false alarm.
    pub(crate) may_have_applied: bool,
    pub(crate) failure: Box<Failure>,
}

impl From<ClientError> for Unsuccessful {
    fn from(error: ClientError) -> Self {
        Self { may_have_applied: error.is_outcome_unknown(), failure: Box::new(error.into()) }
    }
}

/// One client of the server under test. It reconnects by itself, and never repeats a write that may have been applied.
pub(crate) trait Target: Send {
    fn get(&mut self, key: &str) -> Result<Option<Bytes>, Unsuccessful>;

    fn put(&mut self, key: &str, value: &str) -> Result<(), Unsuccessful>;

    /// Writes `value` if the key has the value `expected`. Returns true if it had.
    fn cas(&mut self, key: &str, expected: &str, value: &str) -> Result<bool, Unsuccessful>;

    /// Runs the steps atomically. Returns the list that each has read, which is empty for an append.
    fn transact(&mut self, steps: &[Step]) -> Result<Vec<Vec<Bytes>>, Unsuccessful>;

    fn delete(&mut self, keys: &[String]) -> Result<(), Unsuccessful>;
}

impl Target for Client {
    fn get(&mut self, key: &str) -> Result<Option<Bytes>, Unsuccessful> {
        Ok(Self::get(self, key.to_owned())?.map(|Found { value: Value::String(bytes), .. }| bytes))
    }

    fn put(&mut self, key: &str, value: &str) -> Result<(), Unsuccessful> {
        Ok(Self::put(self, key.to_owned(), value.to_owned()).map(drop)?)
    }

    fn cas(&mut self, key: &str, expected: &str, value: &str) -> Result<bool, Unsuccessful> {
        let expect = Expect::Value(Value::string(expected.to_owned()));
        Ok(Self::cas(self, key.to_owned(), expect, value.to_owned())?.applied)
    }

    fn transact(&mut self, steps: &[Step]) -> Result<Vec<Vec<Bytes>>, Unsuccessful> {
        let run = |txn: &mut Transaction, step: &Step| match step {
            Step::Append(key, value) => {
                txn.list(key.clone()).push_back([value.to_string()]).map(|_| Vec::new())
            }
            Step::Read(key) => txn.list(key.clone()).range(0, -1),
        };
        Ok(Self::transact(self, |txn| steps.iter().map(|step| run(txn, step)).collect())?)
    }

    fn delete(&mut self, keys: &[String]) -> Result<(), Unsuccessful> {
        let mut batch = WriteBatch::new();
        keys.iter().for_each(|key| _ = batch.delete(key.clone()));
        Ok(self.write_each(batch)?)
    }
}
