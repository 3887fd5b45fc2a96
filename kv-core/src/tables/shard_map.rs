//! The replicas of a node, by shard.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Index;

use super::replica::Replica;
use crate::id::ShardId;

/// A table with a place for each shard, because a step looks a replica up dozens of times.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    places: Vec<Option<(ShardId, Box<Replica>)>>,
    count: usize,
}

impl Replicas {
    #[inline]
    pub(super) fn get(&self, shard: &ShardId) -> Option<&Replica> {
        Some(&self.places.get(shard.0 as usize)?.as_ref()?.1)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, shard: &ShardId) -> Option<&mut Replica> {
        Some(&mut self.places.get_mut(shard.0 as usize)?.as_mut()?.1)
    }

    pub(super) fn contains_key(&self, shard: &ShardId) -> bool {
        self.get(shard).is_some()
    }

    /// Adds the replica of a shard that is in the map.
    pub(super) fn insert(&mut self, shard: ShardId, replica: Replica) {
        let at = shard.0 as usize;
        self.places.resize_with(self.places.len().max(at + 1), || None);
        self.count += usize::from(self.places[at].replace((shard, replica.into())).is_none());
    }

    pub(super) fn remove(&mut self, shard: &ShardId) -> Option<Replica> {
        let (_, replica) = self.places.get_mut(shard.0 as usize)?.take()?;
        self.count -= 1;
        Some(*replica)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ShardId, &Replica)> {
        self.places.iter().flatten().map(|(shard, replica)| (shard, &**replica))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&ShardId, &mut Replica)> {
        self.places.iter_mut().flatten().map(|(shard, replica)| (&*shard, &mut **replica))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ShardId> {
        self.iter().map(|(shard, _)| shard)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Replica> {
        self.iter().map(|(_, replica)| replica)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.iter_mut().map(|(_, replica)| replica)
    }
}

impl Index<&ShardId> for Replicas {
    type Output = Replica;

    fn index(&self, shard: &ShardId) -> &Replica {
        self.get(shard).expect("the replica is here")
    }
}
