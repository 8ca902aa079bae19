//! A quick look whether a request names something twice, which next to none does.

/// Up to so many things, comparing each with each is cheaper than sorting them into a tree.
const COMPARED_MAX: usize = 16;

/// Whether two of `items` may be the same. Of many it is always said.
pub(super) fn may_repeat<T>(items: &[T], is_same: impl Fn(&T, &T) -> bool) -> bool {
    let is_repeated = |(at, item): (usize, &T)| items.iter().take(at).any(|earlier| is_same(earlier, item));
    COMPARED_MAX < items.len() || items.iter().enumerate().any(is_repeated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_repeat_is_missed() {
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
