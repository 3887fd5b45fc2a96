//! Options of a tree. All but the owner may change from one opening to the next.

use crate::mutants::Mutants;

/// The options of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeOptions {
    /// The tree's owner: the incarnation of the data directory. Part of every checksum, so a file
    /// brought from another node's directory is damage. Must be the same at every opening.
    pub owner: u64,
    /// Size in memory at which a memtable should be sealed. One more of that size may wait for its
    /// flush, so memtables take about twice as much.
    pub memtable_bytes: u64,
    /// Memory for blocks, filters and block indexes of tables together. Filters and indexes always
    /// stay in memory; blocks get the rest, but at least an eighth.
    pub cache_bytes: u64,
    /// Size of a data block before compression. Larger blocks scan faster, smaller ones waste less
    /// of a read.
    pub block_bytes: usize,
    /// Number of entries from one whole key in a block to the next.
    pub restart_interval: usize,
    /// Bits of the bloom filter for each key. 10 answer about 99 % of the misses.
    pub bloom_bits_per_key: usize,
    /// Size at which compaction starts the next table.
    pub table_bytes: u64,
    /// The free space below which the disk counts as full. Within twice as much, any garbage is worth a compaction.
    pub reserve_bytes: u64,
    /// Count of tables in level 0 from which they are compacted.
    pub level0_compact: usize,
    /// Count of tables in level 0 at which writes should stand still.
    pub level0_stop: usize,
    /// True to compress blocks with LZ4. Tables of both kinds may stand side by side.
    pub compression: bool,
    /// The most rows of a page that an applied entry reads. Over tombstones, each replica ends its pages elsewhere; the
    /// simulator lowers this to make that common.
    pub apply_page_rows: u32,
    /// Planted bugs: none in production.
    pub mutants: Mutants,
}

impl TreeOptions {
    /// The options of a data directory with the incarnation `owner`.
    pub fn new(owner: u64) -> Self {
        Self {
            owner,
            memtable_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            block_bytes: 4096,
            restart_interval: 8,
            bloom_bits_per_key: 10,
            table_bytes: 16 << 20,
            reserve_bytes: 0,
            level0_compact: 4,
            level0_stop: 12,
            compression: false,
            apply_page_rows: u32::MAX,
            mutants: Mutants::NONE,
        }
    }

    /// The same options with a disk reserve, and with tables so small that a piece of compaction takes a third of it.
    #[must_use]
    pub fn with_reserve(self, reserve_bytes: u64) -> Self {
        Self { reserve_bytes, table_bytes: self.table_bytes.min(reserve_bytes / 16), ..self }
    }

    /// The most that one piece of compaction writes, unless a single key has more versions than fit into a table.
    pub(super) fn piece_bytes_max(&self) -> u64 {
        5 * self.table_bytes
    }

    /// Limit of the tree's memory: memtables, blocks, filters and indexes.
    pub fn memory_bytes(&self) -> u64 {
        2 * self.memtable_bytes + self.cache_bytes
    }
}
