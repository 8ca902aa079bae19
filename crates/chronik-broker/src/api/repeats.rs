//! A fast check for duplicates in a request, which are rare.

/// Up to this many items, pairwise comparison is cheaper than building a tree.
const COMPARED_MAX: usize = 16;

/// Returns whether `items` may contain duplicates. Always true for more than [`COMPARED_MAX`] items.
pub(super) fn may_repeat<T>(items: &[T], is_same: impl Fn(&T, &T) -> bool) -> bool {
    let is_repeated = |(at, item): (usize, &T)| items.iter().take(at).any(|earlier| is_same(earlier, item));
    COMPARED_MAX < items.len() || items.iter().enumerate().any(is_repeated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_duplicate_is_missed() {
        let distinct = |count: usize| (0..count).collect::<Vec<_>>();
        assert!(!may_repeat(&distinct(0), usize::eq));
        assert!(!may_repeat(&distinct(COMPARED_MAX), usize::eq));
        for count in 1..2 * COMPARED_MAX {
            for repeated in 0..count {
                assert!(may_repeat(&[distinct(count), vec![repeated]].concat(), usize::eq));
            }
        }
    }
}
