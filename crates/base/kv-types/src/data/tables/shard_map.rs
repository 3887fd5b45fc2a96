//! Values by shard.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Index;

use crate::cluster::SHARD_COUNT_MAX;
use crate::id::ShardId;

/// A map with a place for each shard that a cluster can have.
///
/// - Ids above [`SHARD_COUNT_MAX`], such as that of the node's own log, are in `beyond`, and no others.
#[derive(Debug)]
pub struct ShardMap<V> {
    places: Vec<Option<(ShardId, Box<V>)>>,
    beyond: BTreeMap<ShardId, Box<V>>,
    count: usize,
}

impl<V> Default for ShardMap<V> {
    fn default() -> Self {
        Self { places: Vec::new(), beyond: BTreeMap::new(), count: 0 }
    }
}

impl<V> ShardMap<V> {
    /// The value of a shard.
    #[inline]
    pub fn get(&self, shard: &ShardId) -> Option<&V> {
        match self.places.get(shard.0 as usize) {
            Some(place) => Some(&place.as_ref()?.1),
            None => self.get_beyond(shard),
        }
    }

    #[cold]
    #[inline(never)]
    fn get_beyond(&self, shard: &ShardId) -> Option<&V> {
        Some(self.beyond.get(shard)?)
    }

    /// The value of a shard, to be changed.
    #[inline]
    pub fn get_mut(&mut self, shard: &ShardId) -> Option<&mut V> {
        if shard.0 as usize >= self.places.len() {
            return self.get_beyond_mut(shard);
        }
        Some(&mut self.places[shard.0 as usize].as_mut()?.1)
    }

    #[cold]
    #[inline(never)]
    fn get_beyond_mut(&mut self, shard: &ShardId) -> Option<&mut V> {
        Some(self.beyond.get_mut(shard)?)
    }

    /// The value of a shard, which `new` makes if there is none.
    pub fn get_or_insert_with(&mut self, shard: ShardId, new: impl FnOnce() -> V) -> &mut V {
        if !self.contains_key(&shard) {
            self.insert(shard, new());
        }
        self.get_mut(&shard).expect("it was just inserted")
    }

    /// Returns whether the shard has a value.
    pub fn contains_key(&self, shard: &ShardId) -> bool {
        self.get(shard).is_some()
    }

    /// Sets the value of a shard.
    pub fn insert(&mut self, shard: ShardId, value: V) {
        let is_new = if shard.0 > SHARD_COUNT_MAX {
            self.beyond.insert(shard, value.into()).is_none()
        } else {
            let at = shard.0 as usize;
            self.places.resize_with(self.places.len().max(at + 1), || None);
            self.places[at].replace((shard, value.into())).is_none()
        };
        self.count += usize::from(is_new);
    }

    /// Takes the value of a shard out.
    pub fn remove(&mut self, shard: &ShardId) -> Option<V> {
        let value = match self.places.get_mut(shard.0 as usize) {
            Some(place) => place.take()?.1,
            None => self.beyond.remove(shard)?,
        };
        self.count -= 1;
        Some(*value)
    }

    /// Removes all values.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there is no value.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The shards with their values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&ShardId, &V)> {
        let placed = self.places.iter().flatten().map(|(shard, value)| (shard, value));
        placed.chain(&self.beyond).map(|(shard, value)| (shard, &**value))
    }

    /// The same, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&ShardId, &mut V)> {
        let placed = self.places.iter_mut().flatten().map(|(shard, value)| (&*shard, value));
        placed.chain(&mut self.beyond).map(|(shard, value)| (shard, &mut **value))
    }

    /// The shards, in order.
    pub fn keys(&self) -> impl Iterator<Item = &ShardId> {
        self.iter().map(|(shard, _)| shard)
    }

    /// The values, in the order of their shards.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The same, to be changed.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }
}

impl<V> Index<&ShardId> for ShardMap<V> {
    type Output = V;

    fn index(&self, shard: &ShardId) -> &V {
        self.get(shard).expect("the shard is here")
    }
}
