//! Maps whose keys come from a counter, and mostly leave soon.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use crate::id::RequestHandle;

/// The most slots of a map, which keeps them when it is empty again.
const SLOTS_MAX: usize = 1_024;

/// A key that is a number from a counter.
pub trait Serial: Copy + Ord {
    /// The number.
    fn number(self) -> u64;
}

impl Serial for u64 {
    fn number(self) -> u64 {
        self
    }
}

impl Serial for RequestHandle {
    fn number(self) -> u64 {
        self.0
    }
}

/// A map that finds a recent key without a search: its slot is its number, counted in circles.
///
/// - The number of slots is zero or a power of two.
/// - A key is in its slot or in `displaced`, never in both.
#[derive(Debug)]
pub struct SerialMap<K, V> {
    slots: Vec<Option<(K, V)>>,
    /// Entries whose slots later ones have taken.
    displaced: BTreeMap<K, V>,
    len: usize,
}

impl<K, V> Default for SerialMap<K, V> {
    fn default() -> Self {
        Self { slots: Vec::new(), displaced: BTreeMap::new(), len: 0 }
    }
}

impl<K: Serial, V> SerialMap<K, V> {
    fn position(&self, key: K) -> usize {
        key.number() as usize & self.slots.len().wrapping_sub(1)
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        match self.slots.get(self.position(*key))? {
            Some((held, value)) if held == key => Some(value),
            _ => self.displaced.get(key),
        }
    }

    /// The value of a key, to change it.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.position(*key);
        match self.slots.get_mut(at)? {
            Some((held, value)) if held == key => Some(value),
            _ => self.displaced.get_mut(key),
        }
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        if let Some(held) = self.get_mut(&key) {
            *held = value;
            return;
        }
        self.len += 1;
        if self.slots.len() < (4 * self.len).min(SLOTS_MAX) {
            let more = (0..(4 * self.len).next_power_of_two()).map(|_| None).collect();
            for (key, value) in mem::replace(&mut self.slots, more).into_iter().flatten() {
                self.place(key, value);
            }
        }
        self.place(key, value);
    }

    fn place(&mut self, key: K, value: V) {
        let at = self.position(key);
        if let Some((key, value)) = self.slots[at].replace((key, value)) {
            self.displaced.insert(key, value);
        }
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.position(*key);
        let value = match self.slots.get_mut(at)?.take_if(|(held, _)| held == key) {
            Some((_, value)) => value,
            None => self.displaced.remove(key)?,
        };
        self.len -= 1;
        Some(value)
    }

    /// The entries in the order of their keys, for which they are sorted first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> {
        let in_slots = self.slots.iter().flatten().map(|(key, value)| (key, value));
        let mut entries: Vec<(&K, &V)> = self.displaced.iter().chain(in_slots).collect();
        entries.sort_by_key(|(key, _)| **key);
        entries.into_iter()
    }

    /// The values in the same order.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}
