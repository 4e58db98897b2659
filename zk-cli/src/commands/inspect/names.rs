//! Recognises recipes by the names of their nodes.

use zk_recipes::Layout;
use zk_recipes::contender_names::{Kind as Role, is_companion, recognise};

/// A node in the wait queue of a lock or election.
#[derive(Clone, Copy)]
pub struct Contender<'a> {
    pub name: &'a str,
    pub sequence: i32,
    pub layout: &'static str,
    pub role: Role,
}

/// What the names in a directory identify it as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    Contenders,
    Items,
}

pub fn pattern(names: &[String]) -> Option<Pattern> {
    // Most names are rejected by this cheap test for a sequence number.
    let numbered = || names.iter().filter(|name| split_sequence(name, "").is_some());
    if numbered().any(|name| contender(name).is_some()) {
        return Some(Pattern::Contenders);
    }
    numbered().any(|name| item_order(name).is_some()).then_some(Pattern::Items)
}

/// Splits off the sequence number, which is negative once the server's counter has overflowed.
fn split_sequence<'a>(name: &'a str, base: &str) -> Option<(&'a str, i32)> {
    [10, 11].into_iter().find_map(|length| {
        let (prefix, number) = name.split_at_checked(name.len().checked_sub(length)?)?;
        let valid = prefix.ends_with(base) && (length == 10 || number.starts_with('-'));
        Some((prefix, valid.then_some(number)?.parse().ok()?))
    })
}

pub fn contender(name: &str) -> Option<Contender<'_>> {
    let (layout, role, sequence) = match recognise(name) {
        Some((_, Role::Lease, _)) => return None,
        Some((Layout::Curator, role, sequence)) => ("Curator", role, sequence),
        Some((Layout::Kazoo, role, sequence)) => ("kazoo", role, sequence),
        Some((_, role, sequence)) => ("ZooKeeper", role, sequence),
        // The lock of ZooKeeper's manual, which the recipes do not implement.
        None if name.starts_with("lock-") => ("ZooKeeper", Role::Lock, split_sequence(name, "lock-")?.1),
        None => return None,
    };
    Some(Contender { name, sequence, layout, role })
}

/// The contenders in queue order, and whether each is a holder. Each layout has holders of its own, because
/// libraries ignore each other's nodes.
pub fn wait_queue(names: &[String]) -> Vec<(Contender<'_>, bool)> {
    let mut queue: Vec<_> = names.iter().filter_map(|name| contender(name)).collect();
    let base = queue.first().map_or(0, |first| first.sequence);
    // A contender with a companion excludes both libraries. If all of Curator's have one, there is only one queue.
    let companions = names.iter().filter(|name| is_companion(name)).count();
    if companions > 0 && companions >= queue.iter().filter(|node| node.layout != "kazoo").count() {
        queue.iter_mut().for_each(|node| node.layout = "Curator and kazoo");
    }
    // A writer that also takes the read lock reuses its sequence number.
    queue.sort_by_key(|node| (node.layout, node.sequence.wrapping_sub(base), node.role != Role::Read));
    let mut result = Vec::with_capacity(queue.len());
    for queue in queue.chunk_by(|a, b| a.layout == b.layout) {
        let readers = queue.iter().take_while(|node| node.role == Role::Read).count();
        let holds = |index, node: &Contender<'_>| index < readers || node.sequence == queue[0].sequence;
        result.extend(queue.iter().enumerate().map(|(index, node)| (*node, holds(index, node))));
    }
    result.sort_by_key(|(_, holds)| !holds);
    result
}

/// The delivery order of a queue item: its priority or due time, then its sequence number.
pub fn item_order(name: &str) -> Option<(u64, u32)> {
    let rest = ["queue-", "qn-", "entry-"].into_iter().find_map(|prefix| name.strip_prefix(prefix))?;
    let (tag, sequence) = split_sequence(rest, "")?;
    let hex = |digits| u64::from_str_radix(digits, 16).ok();
    let rank = match tag.strip_prefix('|').and_then(|tag| tag.strip_suffix('|')) {
        // IDs and due times share this form. A due time has 11 hexadecimal digits.
        Some(tag) => hex(tag).filter(|_| tag.len() == 11).unwrap_or(0),
        None if tag.is_empty() => 0,
        None => hex(tag.trim_end_matches('-'))?,
    };
    Some((rank, sequence.cast_unsigned()))
}

/// The contender and the priority in the name of a child of a singleton's sibling `<path>-ext`.
pub fn priority(name: &str) -> Option<(&str, u32)> {
    let (priority, contender) = name.strip_prefix("priority-")?.split_once('-')?;
    Some((contender, priority.parse().ok()?))
}

/// What follows the GUID in the name of a kazoo party member or semaphore lease.
pub fn after_guid(name: &str) -> Option<&str> {
    let (guid, rest) = name.split_at_checked(32)?;
    guid.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of each contender in order, in upper case for holders.
    fn queue(names: &str) -> String {
        let names: Vec<_> = names.split(' ').map(str::to_owned).collect();
        let letter = |(node, holds): &(Contender<'_>, bool)| {
            if *holds { node.name[..1].to_uppercase() } else { node.name[..1].to_owned() }
        };
        wait_queue(&names).iter().map(letter).collect()
    }

    #[test]
    fn holders_follow_the_rules_of_each_recipe() {
        assert_eq!(queue("a-lock-0000000009 b-lock-0000000002 éééééé"), "Ba");
        assert_eq!(queue("a-lock--2147483648 b-lock-2147483646"), "Ba");
        assert_eq!(
            queue("a__rlock__0000000001 b__rlock__0000000002 c__lock__0000000003 d__rlock__0000000004"),
            "ABcd"
        );
        assert_eq!(queue("a-__WRIT__0000000001 b-__READ__0000000001 c-__READ__0000000002"), "BAc");
        assert_eq!(queue("a-lock-0000000001 b-lock-0000000002 c__lock__0000000003"), "ACb");
    }

    #[test]
    fn items_are_ordered_by_priority_but_not_by_id() {
        for (first, second) in [
            ("entry-009-0000000002", "entry-100-0000000001"),
            ("queue-0FFFFFFFF0000000002", "queue-1000000010000000001"),
            ("queue-|b|0000000001", "queue-|a|0000000002"),
            ("queue-|18BCFE56800|0000000002", "queue-|18BCFE56801|0000000001"),
        ] {
            assert!(item_order(first).unwrap() < item_order(second).unwrap(), "{first}");
        }
    }
}
