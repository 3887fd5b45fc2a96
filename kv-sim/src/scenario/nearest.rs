//! Suggestions for misspelled words.

/// Suggestions at most.
const SUGGESTIONS_MAX: usize = 3;

/// The candidates that are a few edits away from `word`, nearest first.
pub(crate) fn nearest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let limit = (word.chars().count() / 3).max(2);
    let mut near: Vec<(usize, &str)> = candidates
        .map(|candidate| (strsim::levenshtein(word, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= limit || candidate.starts_with(word))
        .collect();
    near.sort();
    near.dedup();
    near.into_iter().take(SUGGESTIONS_MAX).map(|(_, candidate)| candidate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_come_first() {
        let candidates = ["happy.toml", "full-load.toml", "hippo.toml"];
        assert_eq!(nearest("hapy.toml", candidates.into_iter()), ["happy.toml", "hippo.toml"]);
        assert!(nearest("zzz", candidates.into_iter()).is_empty());
        assert_eq!(nearest("happy", candidates.into_iter()), ["happy.toml"]);
    }
}
