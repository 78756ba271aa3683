//! Decides whether two replies to one command agree, allowing only for what the command leaves unspecified: order,
//! random choices and the clock.

use std::collections::HashSet;

use super::reply::Reply;
use super::step::Command;

/// What may differ between correct replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freedom {
    None,
    /// The order of the elements, which come in groups of this size.
    Order(usize),
    /// The cursor and, unless both scans are complete, the elements.
    Scan(usize),
    /// Which elements are chosen.
    Choice,
    /// Positive integers are times, in units of this many milliseconds.
    Times(u64),
    /// The times in a description of a stream's consumers.
    DeliveryTimes,
    /// The order of the results, unless the command sorts them.
    GeoOrder,
    /// Everything but the type.
    Content,
}

impl Freedom {
    /// The freedom of a command's reply.
    pub fn of(command: &Command) -> Freedom {
        match command.name().as_str() {
            "HKEYS" | "HVALS" | "KEYS" | "SDIFF" | "SINTER" | "SMEMBERS" | "SUNION" => Freedom::Order(1),
            "HGETALL" => Freedom::Order(2),
            "HSCAN" | "ZSCAN" if !command.has("NOVALUES") && !command.has("NOSCORES") => Freedom::Scan(2),
            "HSCAN" | "SCAN" | "SSCAN" | "ZSCAN" => Freedom::Scan(1),
            "HRANDFIELD" | "RANDOMKEY" | "SPOP" | "SRANDMEMBER" | "ZRANDMEMBER" => Freedom::Choice,
            "EXPIRETIME" | "HEXPIRETIME" | "HTTL" | "TTL" => Freedom::Times(1000),
            "HPEXPIRETIME" | "HPTTL" | "PEXPIRETIME" | "PTTL" => Freedom::Times(1),
            "XINFO CONSUMERS" | "XINFO STREAM" | "XPENDING" => Freedom::DeliveryTimes,
            name if name.starts_with("GEORADIUS") || name == "GEOSEARCH" => Freedom::GeoOrder,
            "DUMP" => Freedom::Content,
            _ => Freedom::None,
        }
    }
}

/// Removes the permitted differences from Pinion's reply and the peer's, so that they agree if they are then equal.
/// The servers ran each command of the seed at most `skew_ms` apart. `population` is the peer's reply to the command
/// that lists everything that a random command may choose.
pub fn reconcile(command: &Command, [ours, theirs]: [&mut Reply; 2], skew_ms: u64, population: Option<&Reply>) {
    match Freedom::of(command) {
        _ if ours.is_error() || theirs.is_error() => {}
        Freedom::None => {}
        Freedom::Order(group) => [ours, theirs].into_iter().for_each(|reply| sort(reply, group)),
        Freedom::Scan(group) => {
            let is_complete = [&ours, &theirs].iter().all(|reply| reply.leaves().first() == Some(&&b"0"[..]));
            for reply in [ours, theirs] {
                let [cursor, elements] = &mut reply.items[..] else { continue };
                cursor.text.clear();
                if is_complete { sort(elements, group) } else { elements.items.clear() }
            }
        }
        Freedom::Choice if population.is_some_and(|all| is_choice_from(command, ours, all)) => {
            [ours, theirs].into_iter().for_each(erase_texts);
        }
        Freedom::Choice => {}
        Freedom::Times(unit_ms) => {
            let is_time = |time: i64| time > 0;
            visit(ours, theirs, &mut |ours, theirs| align(ours, theirs, 1 + skew_ms / unit_ms, is_time));
        }
        Freedom::DeliveryTimes => visit(ours, theirs, &mut |ours, theirs| align_delivery_times(ours, theirs, skew_ms)),
        Freedom::GeoOrder if command.has("ASC") || command.has("DESC") || command.has("COUNT") => {}
        Freedom::GeoOrder => [ours, theirs].into_iter().for_each(|reply| sort(reply, 1)),
        Freedom::Content => [ours, theirs].into_iter().for_each(erase_texts),
    }
}

/// Puts the entries of Pinion's maps in the peer's order. A map that has been a Lua table has no particular order.
pub fn order_maps(command: &Command, ours: &mut Reply, theirs: &mut Reply) {
    if command.is_one_of("LCS XINFO XREAD XREADGROUP") {
        visit(ours, theirs, &mut |ours, theirs| ours.order_pairs_like(theirs));
    }
}

/// The command that lists what a random command chooses from.
pub fn population_of(command: &Command) -> Command {
    let key = command.arg(1);
    match command.name().as_str() {
        "HRANDFIELD" => Command::of([b"HGETALL", key]),
        "ZRANDMEMBER" => Command::of([b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
        "RANDOMKEY" => Command::of(["KEYS", "*"]),
        _ => Command::of([b"SMEMBERS", key]),
    }
}

/// Calls `each` for the two replies, and for all pairs of elements at the same position.
pub fn visit(ours: &mut Reply, theirs: &mut Reply, each: &mut impl FnMut(&mut Reply, &mut Reply)) {
    each(ours, theirs);
    ours.items.iter_mut().zip(&mut theirs.items).for_each(|(ours, theirs)| visit(ours, theirs, each));
}

fn sort(reply: &mut Reply, group: usize) {
    let mut groups: Vec<&[Reply]> = reply.items.chunks(group).collect();
    groups.sort_unstable();
    reply.items = groups.concat();
}

fn erase_texts(reply: &mut Reply) {
    reply.text.clear();
    reply.items.iter_mut().for_each(erase_texts);
}

/// Whether the chosen elements exist, have their own values, and are distinct unless the count is negative.
fn is_choice_from(command: &Command, chosen: &Reply, population: &Reply) -> bool {
    let has_values = matches!(command.name().as_str(), "HRANDFIELD" | "ZRANDMEMBER");
    let (all_group, group) = (1 + usize::from(has_values), 1 + usize::from(has_values && command.args.len() > 3));
    let (mut all, mut chosen) = (population.leaves(), chosen.leaves());
    if command.is_one_of("ZRANDMEMBER") && group == 2 {
        // The sign of a zero score is an accepted difference.
        let scores = [&mut all, &mut chosen].into_iter().flat_map(|leaves| leaves.iter_mut().skip(1).step_by(2));
        scores.filter(|score| **score == b"-0").for_each(|score| *score = b"0");
    }
    let all: HashSet<&[&[u8]]> = all.chunks_exact(all_group).map(|element| &element[..group]).collect();
    let distinct: HashSet<&[&[u8]]> = chosen.chunks(group).collect();
    distinct.is_subset(&all) && (command.arg(2).starts_with(b"-") || distinct.len() * group == chosen.len())
}

/// Makes two integers equal if both are times and at most `slack` apart.
fn align(ours: &mut Reply, theirs: &Reply, slack: u64, is_time: impl Fn(i64) -> bool) {
    if let (b':', Some(our_time), Some(their_time)) = (ours.marker, ours.number::<i64>(), theirs.number::<i64>())
        && is_time(our_time)
        && is_time(their_time)
        && our_time.abs_diff(their_time) <= slack
    {
        ours.text.clone_from(&theirs.text);
    }
}

/// Aligns the times among the elements of one aggregate: a consumer's fields, or a pending entry.
fn align_delivery_times(ours: &mut Reply, theirs: &Reply, skew_ms: u64) {
    const NAMES: [&[u8]; 4] = [b"idle", b"inactive", b"seen-time", b"active-time"];
    // A pending entry ends with its time and its delivery count.
    let is_pending = matches!(&theirs.items[..], [id, .., _, count] if id.text.contains(&b'-') && count.marker == b':');
    for (index, (ours, their)) in ours.items.iter_mut().zip(&theirs.items).enumerate().skip(1) {
        if NAMES.contains(&&theirs.items[index - 1].text[..]) || is_pending && index + 2 == theirs.items.len() {
            align(ours, their, 1 + skew_ms, |time| time >= 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a reply whose lines are separated by spaces.
    fn reply(text: &str) -> Reply {
        Reply::parse(format!("{}\r\n", text.replace(' ', "\r\n")).as_bytes())
    }

    #[test]
    fn only_unspecified_parts_of_a_reply_may_differ() {
        let population = reply("*4 +a +1 +b +2");
        for (command, ours, theirs, agrees) in [
            ("GET k", "$-1", "*-1", false),
            ("ZSCORE k m", ",-0", ",0", false),
            ("LRANGE k 0 -1", "*2 +a +b", "*2 +b +a", false),
            ("SMEMBERS k", "*2 +a +b", "*2 +b +a", true),
            ("SMEMBERS k", "~2 +a +b", "*2 +b +a", false),
            ("HGETALL k", "*4 +a +1 +b +2", "*4 +b +2 +a +1", true),
            ("HGETALL k", "*4 +a +1 +b +2", "*4 +b +1 +a +2", false),
            ("SSCAN k 0", "*2 +7 *1 +a", "*2 +0 *1 +b", true),
            ("SSCAN k 0", "*2 +0 *1 +a", "*2 +0 *1 +b", false),
            ("HRANDFIELD k 1 WITHVALUES", "*2 +a +1", "*2 +b +2", true),
            ("HRANDFIELD k 1 WITHVALUES", "*2 +a +2", "*2 +b +2", false),
            ("HRANDFIELD k 2", "*2 +a +a", "*2 +a +b", false),
            ("HRANDFIELD k -2", "*2 +a +a", "*2 +a +b", true),
            ("HRANDFIELD k -2", "*1 +a", "*2 +a +b", false),
            ("PTTL k", ":5000", ":5090", true),
            ("PTTL k", ":5000", ":5200", false),
            ("PTTL k", ":-1", ":-2", false),
            ("XPENDING k g - + 1", "*1 *4 +1-1 +c :0 :1", "*1 *4 +1-1 +c :9 :1", true),
            ("XPENDING k g - + 1", "*1 *4 +1-1 +c :0 :1", "*1 *4 +1-1 +c :0 :2", false),
        ] {
            let [mut our_reply, mut their_reply] = [ours, theirs].map(reply);
            reconcile(&Command::of(command.split(' ')), [&mut our_reply, &mut their_reply], 100, Some(&population));
            assert_eq!(our_reply == their_reply, agrees, "{command}: {ours} and {theirs}");
        }
    }
}
