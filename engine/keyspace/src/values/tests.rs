//! Model tests: packed collections and tables must agree with a map and with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use item::Class;
use l1::{Object, Value};
use proptest::prelude::*;

use super::{
    Builder, Built, Edit, EditOp, Elements, Lifetime, MutableCollection, Packed, Packing, PackingLimits, Score, Table,
    Type, pack, packed,
};
use crate::Stepper;

#[derive(Clone, Debug)]
enum Step {
    Put(u16, usize, Option<u64>),
    Remove(u16),
    SetExpiry(u16, Option<u64>),
    Purge(u64),
}

type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

/// Some names are long for a sorted set, and some for every type.
fn name(number: u16) -> Vec<u8> {
    let padding = match number % 16 {
        0 => 1100,
        1..4 => 30 + usize::from(number % 13),
        _ => 0,
    };
    format!("name:{number}{}", "-".repeat(padding)).into_bytes()
}

fn value(bytes: usize) -> Vec<u8> {
    vec![bytes as u8; bytes]
}

fn apply(holder: &mut impl MutableCollection, step: &Step) {
    match step {
        Step::Put(number, bytes, at_ms) => {
            _ = holder.put(&name(*number), &Value::Inline(&value(*bytes)), |_| *at_ms);
        }
        Step::Remove(number) => _ = holder.remove(&name(*number)),
        Step::SetExpiry(number, at_ms) => holder.set_expiry(&name(*number), *at_ms),
        Step::Purge(now_ms) => while holder.purge(*now_ms, |_| {}) > 0 {},
    }
}

fn apply_to_model(model: &mut Model, step: &Step) {
    match step {
        Step::Put(number, bytes, at_ms) => _ = model.insert(name(*number), (value(*bytes), *at_ms)),
        Step::Remove(number) => _ = model.remove(&name(*number)),
        Step::SetExpiry(number, at_ms) => {
            if let Some(element) = model.get_mut(&name(*number)) {
                element.1 = *at_ms;
            }
        }
        Step::Purge(now_ms) => model.retain(|_, (_, at_ms)| at_ms.is_none_or(|at_ms| at_ms > *now_ms)),
    }
}

fn check(elements: Elements<'_>, model: &Model) {
    let mut found = Model::new();
    elements.each(0, |element| {
        assert!(found.insert(element.name.into(), (element.value.into(), element.expires_at_ms)).is_none());
    });
    assert_eq!(found, *model);
    assert_eq!(elements.len(0), model.len());
    for now_ms in [5, 50] {
        let alive = model.values().filter(|(_, at_ms)| at_ms.is_none_or(|at_ms| at_ms > now_ms)).count();
        assert_eq!(elements.len(now_ms), alive);
    }
    for (name, (value, _)) in model {
        assert_eq!(elements.get(name, 0).expect("it is there").value, value);
    }
    let (mut cursor, mut met) = (0, 0);
    loop {
        cursor = elements.scan(cursor, 10, 0, |_| met += 1);
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(met, model.len());
}

fn step() -> impl Strategy<Value = Step> {
    let expiry = || prop::option::weighted(0.2, 1..100u64);
    prop_oneof![
        6 => (0..400u16, prop_oneof![0..30usize, 900..3000usize], expiry()).prop_map(|(a, b, c)| Step::Put(a, b, c)),
        3 => (0..400u16).prop_map(Step::Remove),
        1 => (0..400u16, expiry()).prop_map(|(a, b)| Step::SetExpiry(a, b)),
        1 => (0..60u64).prop_map(Step::Purge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_table_and_a_packed_collection_hold_what_a_map_holds(steps in prop::collection::vec(step(), 1..600)) {
        let (mut model, mut table, mut bytes) = (Model::new(), Table::new(Type::Hash, 7), Vec::new());
        let mut packing = Packing::begin(&mut bytes, Type::Hash);
        for step in &steps {
            apply_to_model(&mut model, step);
            apply(&mut table, step);
            apply(&mut packing, step);
        }
        let next_ms = model.values().filter_map(|(_, at_ms)| *at_ms).min();
        prop_assert_eq!((table.next_expiry_ms(), packing.next_expiry_ms()), (next_ms, next_ms));
        check(Elements::Table(&table), &model);
        let packed = Packed::parse(&bytes).expect("it was written");
        check(Elements::Packed(packed), &model);
        let mut written = Vec::new();
        prop_assert!(table.serialize(&mut written, usize::MAX));
        let again = Table::of(Packed::parse(&written).expect("it was written"), 9);
        check(Elements::Table(&again), &model);
        check(Elements::Table(&table.clone()), &model);
    }
}

#[test]
fn moving_a_table_changes_neither_its_elements_nor_its_size() {
    for kind in [Type::Hash, Type::Set] {
        let (mut model, mut table) = (Model::new(), Table::new(kind, 7));
        let bytes = |number: u16| if kind == Type::Hash { usize::from(number) % 1500 } else { 0 };
        for step in (0..5000).map(|number| Step::Put(number, bytes(number), None)) {
            apply_to_model(&mut model, &step);
            apply(&mut table, &step);
        }
        let (held_bytes, clone) = (table.held_bytes(), table.clone());
        let move_all = |table: &mut Table| (0..).map_while(|part| table.reallocate(part)).sum::<usize>();
        assert_eq!(move_all(&mut table), 0, "a clone shares everything");
        drop(clone);
        assert!(move_all(&mut table) > held_bytes / 2);
        assert_eq!(table.held_bytes(), held_bytes);
        check(Elements::Table(&table), &model);
        (0..5000).for_each(|number| apply(&mut table, &Step::Remove(number)));
        assert!(table.held_bytes() < held_bytes / 10);
    }
}

#[test]
fn a_table_takes_little_more_than_its_elements_and_gives_it_back() {
    let mut table = Table::new(Type::Hash, 1);
    for number in 0..100_000 {
        table.put(format!("field:{number:06}").as_bytes(), &Value::Inline(b"0123456789"), |_| None);
    }
    let bytes_per_element = table.held_bytes() / 100_000;
    assert!((24..32).contains(&bytes_per_element), "{bytes_per_element}");
    for number in 0..99_999 {
        table.remove(format!("field:{number:06}").as_bytes());
    }
    assert!(table.held_bytes() < 10_000, "{}", table.held_bytes());
    while table.free_some(10) {}
    assert!(table.held_bytes() < 1_000, "{}", table.held_bytes());
}

/// Checks members and scores against a sorted list.
fn check_order(elements: Elements<'_>, model: &BTreeMap<Vec<u8>, f64>) {
    let mut sorted: Vec<(f64, &[u8])> = model.iter().map(|(name, score)| (*score, &name[..])).collect();
    sorted.sort_by(|a, b| a.partial_cmp(b).expect("no score is NaN"));
    let all = |from: usize, to: usize, is_reversed: bool| {
        let mut found = Vec::new();
        elements.ranked(from..to, is_reversed, |name, score| found.push((score, name)));
        found
    };
    let len = sorted.len();
    assert_eq!(all(0, len, false), sorted);
    for (from, to) in [(0, len), (len / 3, len / 2), (len / 2, len), (0, len.min(1)), (len / 4, len / 4)] {
        assert_eq!(all(from, to, false), sorted[from..to]);
        assert_eq!(all(from, to, true), sorted[from..to].iter().rev().copied().collect::<Vec<_>>());
    }
    for (rank, element) in sorted.iter().enumerate() {
        assert!(rank % 16 != 0 || elements.rank(|score, name| (score, name) < *element) == rank);
        assert_eq!(elements.rank_of(element.1, element.0), rank);
        assert_eq!(elements.get(element.1, 0).expect("it is there").score(), element.0);
    }
    assert_eq!(elements.rank(|_, _| true), len);
    assert_eq!(elements.rank_by_score(|score| score < 3.0), sorted.partition_point(|(score, _)| *score < 3.0));
    let mut names = BTreeSet::new();
    elements.each(0, |member| assert!(names.insert(member.name)));
    assert!(names.into_iter().eq(model.keys()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]

    #[test]
    fn a_sorted_set_has_its_elements_in_order(
        steps in prop::collection::vec((0..2000u16, prop::option::weighted(0.6, -20..20i32)), 1..3000),
        is_rising: bool,
    ) {
        let (mut model, mut table, mut bytes) = (BTreeMap::new(), Table::new(Type::SortedSet, 7), Vec::new());
        let mut packing = Packing::begin(&mut bytes, Type::SortedSet);
        for (step, (number, score)) in steps.iter().enumerate() {
            let number = if is_rising && score.is_some() { step as u16 } else { *number };
            let name = name(number);
            let Some(score) = score.map(|score| f64::from(score) / 2.0) else {
                model.remove(&name);
                table.remove(&name);
                packing.remove(&name);
                continue;
            };
            let is_changed = model.insert(name.clone(), score) != Some(score);
            let value = Score::new(score);
            prop_assert_eq!(table.put(&name, &Value::Inline(value.as_bytes()), |_| None), is_changed);
            prop_assert_eq!(packing.put(&name, &Value::Inline(value.as_bytes()), |_| None), is_changed);
        }
        check_order(Elements::Table(&table), &model);
        check_order(Elements::Packed(Packed::parse(&bytes).expect("it was written")), &model);
        let mut written = Vec::new();
        prop_assert!(table.serialize(&mut written, usize::MAX));
        check_order(Elements::Packed(Packed::parse(&written).expect("it was written")), &model);
        check_order(Elements::Table(&table.clone()), &model);
        for name in model.keys() {
            table.remove(name);
        }
        prop_assert!(table.held_bytes() < 2_000, "{}", table.held_bytes());
    }
}

fn length() -> impl Strategy<Value = usize> {
    prop_oneof![9 => 0..20usize, 1 => 500..5000usize]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn a_list_acts_like_a_vector(
        steps in prop::collection::vec((0..5u8, any::<u16>(), 0..9usize, length()), 1..600),
    ) {
        let (mut model, mut table, mut bytes) = (Vec::<Vec<u8>>::new(), Table::new(Type::List, 7), Vec::new());
        let mut packing = Packing::begin(&mut bytes, Type::List);
        for (step, (kind, place, count, length)) in steps.iter().enumerate() {
            let value = |i| format!("{step}.{i}{}", "x".repeat(*length)).into_bytes();
            let added: Vec<Vec<u8>> = (0..*count).map(value).collect();
            let at = match kind {
                0 => 0,
                1 => model.len(),
                _ => usize::from(*place) % (model.len() + 1),
            };
            if *kind == 3 && *count == 0 {
                let places: Vec<usize> = (at..model.len()).step_by(1 + length % 5).take(length * 9).collect();
                table.cut(&places);
                packing.cut(&places);
                places.iter().rev().for_each(|place| _ = model.remove(*place));
                continue;
            }
            let removed = if *kind == 4 { (length * 3).min(model.len() - at) } else { 0 };
            let names: Vec<&[u8]> = added.iter().map(|value| &value[..]).collect();
            table.splice(if *kind == 1 { usize::MAX } else { at }, removed, &names);
            packing.splice(at, removed, &names);
            model.splice(at..at + removed, added);
        }
        let mut written = Vec::new();
        prop_assert!(table.serialize(&mut written, usize::MAX));
        let again = Table::of(Packed::parse(&written).expect("it was written"), 9);
        let packed = Packed::parse(&bytes).expect("it was written");
        for elements in [Elements::Table(&table), Elements::Packed(packed), Elements::Table(&again)] {
            prop_assert_eq!(elements.len(0), model.len());
            let len = model.len();
            let ranges = [(0, len), (len / 3, len / 2)].into_iter();
            for (from, to, is_reversed) in ranges.flat_map(|(from, to)| [(from, to, false), (from, to, true)]) {
                let mut found = Vec::new();
                elements.ranked(from..to, is_reversed, |value, _| found.push(value.to_vec()));
                if is_reversed {
                    found.reverse();
                }
                prop_assert_eq!(&found[..], &model[from..to]);
            }
            let mut all = Vec::new();
            elements.each(0, |element| all.push(element.name.to_vec()));
            prop_assert_eq!(&all, &model);
        }
        table.splice(0, model.len(), &[]);
        prop_assert!(table.held_bytes() < 2_000, "{}", table.held_bytes());
    }
}

const LIMITS: PackingLimits = PackingLimits { count: 128, bytes: 2048, numbers: 0 };

fn builder(kind: Type) -> Builder {
    Builder::new(kind, LIMITS, 7)
}

fn table_of(built: Built) -> Table {
    let Built::Object(object) = built else { panic!("not a table") };
    Table::of_object(&*object).unwrap().clone()
}

/// Frees a table step by step, which must account for everything that it holds.
fn check_freeing(mut table: Table) {
    while table.free_some(7) {}
    assert!(table.held_bytes() < 4_000, "{}", table.held_bytes());
}

fn scored(count: u16, scores: u16) -> BTreeMap<Vec<u8>, f64> {
    (0..count).map(|number| (name(number), f64::from(number.wrapping_mul(7919) % scores) / 2.0)).collect()
}

fn sorted_set(model: &BTreeMap<Vec<u8>, f64>) -> Built {
    builder(Type::SortedSet)
        .sorted(model.iter().map(|(name, score)| (&name[..], *score)).collect(), &Stepper::at_once())
}

fn names_by_rank(model: &BTreeMap<Vec<u8>, f64>) -> Vec<Vec<u8>> {
    let mut names: Vec<Vec<u8>> = model.keys().cloned().collect();
    names.sort_by(|a, b| model[a].total_cmp(&model[b]));
    names
}

fn check_members(built: &Built, expected: &BTreeSet<u16>) {
    let Some(elements) = built.elements() else { return assert!(expected.is_empty()) };
    check(elements, &expected.iter().map(|number| (name(*number), (Vec::new(), None))).collect());
    assert_eq!(matches!(built, Built::Packed(_)), expected.len() <= LIMITS.count);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn removing_ranks_from_a_sorted_set_leaves_its_clones_unchanged(
        count in 200..9000u16,
        scores in prop_oneof![1..5u16, 1000..2000u16],
        cuts in prop::collection::vec((any::<usize>(), prop_oneof![0..40usize, 0..9000usize]), 1..5),
    ) {
        let original = scored(count, scores);
        let (mut model, mut table, mut bytes) = (original.clone(), table_of(sorted_set(&original)), Vec::new());
        let clone = table.clone();
        prop_assert!(table.serialize(&mut bytes, usize::MAX));
        let mut packing = Packing::resume(&mut bytes, Type::SortedSet);
        for (at, removed) in cuts {
            let at = at % (model.len() + 1);
            let removed = removed.min(model.len() - at);
            names_by_rank(&model)[at..at + removed].iter().for_each(|name| _ = model.remove(name));
            table.splice(at, removed, &[]);
            packing.splice(at, removed, &[]);
        }
        let mut written = Vec::new();
        prop_assert!(table.serialize(&mut written, usize::MAX));
        prop_assert!(written == bytes);
        for (name, score) in scored(count / 2, 77) {
            table.put(&name, &Value::Inline(Score::new(score).as_bytes()), |_| None);
            model.insert(name, score);
        }
        check_order(Elements::Table(&table), &model);
        check_order(Elements::Table(&clone), &original);
        check_freeing(table);
        check_freeing(clone);
    }

    #[test]
    fn a_slice_of_a_sorted_set_has_those_ranks(count in 1..2000u16, head in 0..300usize, tail in 0..300usize) {
        let mut model = scored(count, 50);
        let (source, names) = (sorted_set(&model), names_by_rank(&model));
        let start = head.min(names.len() - 1);
        let end = names.len().saturating_sub(tail).max(start + 1);
        let slice = builder(Type::SortedSet).sliced(source.elements().unwrap(), start..end, &Stepper::at_once());
        check_order(source.elements().unwrap(), &model);
        names[..start].iter().chain(&names[end..]).for_each(|name| _ = model.remove(name));
        check_order(slice.elements().unwrap(), &model);
        prop_assert_eq!(matches!(slice, Built::Packed(_)), model.len() <= LIMITS.count);
    }

    #[test]
    fn sets_are_united_and_filtered_without_changing_them(
        ranges in prop::collection::vec((0..1500u16, prop_oneof![1..128u16, 1..2000u16]), 1..12),
    ) {
        let models: Vec<BTreeSet<u16>> = ranges.iter().map(|(first, len)| (*first..first + len).collect()).collect();
        let sources: Vec<Built> = models.iter().map(|model| {
            let mut set = builder(Type::Set);
            model.iter().for_each(|number| set.push(&name(*number), &[]));
            set.build()
        }).collect();
        let sets: Vec<Elements<'_>> = sources.iter().filter_map(Built::elements).collect();
        let united = builder(Type::Set).united(&sets, &Stepper::at_once());
        check_members(&united, &models.iter().flatten().copied().collect());
        for (set, model) in sets.iter().zip(&models) {
            let common = builder(Type::Set).filtered(*set, |name| sets[0].get(name, 0).is_some(), &Stepper::at_once());
            check_members(&common, &(model & &models[0]));
        }
        sources.iter().zip(&models).for_each(|(source, model)| check_members(source, model));
    }
}

#[test]
fn a_long_list_is_read_and_cut_across_groups() {
    let mut model: Vec<[u8; 4]> = (0..60_000u32).map(u32::to_le_bytes).collect();
    let mut table = Table::new(Type::List, 7);
    model[30_000..].iter().for_each(|value| table.splice(usize::MAX, 0, &[value]));
    model[..30_000].iter().rev().for_each(|value| table.splice(0, 0, &[value]));
    for (at, removed) in [(100, 0), (59_000, 1000), (0, 1000), (5, 35_000)] {
        table.splice(at, removed, &[]);
        model.drain(at..at + removed);
        let places: Vec<usize> = (3..model.len()).step_by(20_011).collect();
        table.cut(&places);
        table.splice(1, 0, &vec![&[0u8; 4][..]; places.len()]);
        places.iter().rev().for_each(|place| _ = model.remove(*place));
        model.splice(1..1, vec![[0; 4]; places.len()]);
        let (mut forwards, mut backwards) = (model.iter(), model.iter().rev());
        Elements::Table(&table).ranked(0..model.len(), false, |value, _| assert_eq!(value, forwards.next().unwrap()));
        Elements::Table(&table).ranked(0..model.len(), true, |value, _| assert_eq!(value, backwards.next().unwrap()));
        assert_eq!((forwards.next(), backwards.next()), (None, None));
    }
    check_freeing(table);
}

#[test]
fn a_pass_over_the_elements_ends_at_the_first_break() {
    for count in [100, 1000] {
        let members = sorted_set(&scored(count, 50));
        let (members, mut visits) = (members.elements().unwrap(), 0);
        let mut visit = || {
            visits += 1;
            if visits % 40 == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        assert!(members.try_each(0, |_| visit()).is_break());
        assert!(members.try_ranked(0..count.into(), false, |_, _| visit()).is_break());
        assert!(members.try_ranked(0..count.into(), true, |_, _| visit()).is_break());
        assert_eq!(visits, 120);
    }
}

/// Regression: a sorted set stored each member twice, however long. The estimate decides how much a write evicts.
#[test]
fn an_element_takes_about_the_memory_that_its_edit_estimates() {
    const COUNT: usize = 3000;
    for (kind, bytes, held_bytes_max) in [
        (Type::List, 16, 18),
        (Type::List, 100, 103),
        (Type::List, 2000, 2070),
        (Type::Set, 16, 22),
        (Type::Set, 2000, 2085),
        (Type::Hash, 16, 33),
        (Type::Hash, 100, 125),
        (Type::Hash, 2000, 2105),
        (Type::SortedSet, 16, 48),
        (Type::SortedSet, 100, 175),
        (Type::SortedSet, 2000, 2095),
    ] {
        let (mut table, mut estimate) = (Table::new(kind, 7), 0);
        for number in 0..COUNT {
            let (text, score) = (format!("{number:0bytes$}").into_bytes(), Score::new(number as f64));
            let (added, elements) = (
                [&text[..]],
                match kind {
                    Type::Hash => [(&text[bytes - 8..], Value::Inline(&text))],
                    Type::SortedSet => [(&text[..], Value::Inline(score.as_bytes()))],
                    _ => [(&text[..], Value::Inline(&[]))],
                },
            );
            let op = match kind {
                Type::List => EditOp::Splice { at: usize::MAX, removed: 0, added: &added },
                _ => EditOp::Put { elements: &elements, lifetime: Lifetime::Forever },
            };
            let edit = Edit::new(kind, op, 0, LIMITS);
            estimate += edit.grown_bytes();
            edit.apply(&mut table);
        }
        let held_bytes = table.held_bytes();
        assert!(held_bytes / COUNT <= held_bytes_max, "{kind:?} of {bytes}: {}", held_bytes / COUNT);
        assert!(estimate.abs_diff(held_bytes) < held_bytes / 10, "{kind:?} of {bytes}: {estimate}, {held_bytes}");
    }
}

/// Regression: a purge removed any expired field of the leaf, and left the right one without an expiry entry.
#[test]
fn a_purge_removes_the_fields_that_expired_first() {
    let mut table = Table::new(Type::Hash, 7);
    (0..1000).for_each(|number| _ = table.put(&name(number), &Value::Inline(b""), |_| Some(2000 - u64::from(number))));
    let mut gone = Vec::new();
    table.purge(5000, |name| gone.push(name.to_vec()));
    assert!(gone.iter().cloned().eq((0..1000).rev().take(256).map(name)));
}

/// Regression: a server could not load its own snapshot of a set with 17 million members.
#[test]
fn a_count_that_overflows_the_header_forces_a_table() {
    let count = packed::COUNT_MAX + 5;
    let bytes = pack(Type::List, (0..count).map(|_| (&[][..], &[][..], None)));
    let packed = Packed::parse(&bytes).unwrap();
    assert_eq!(packed.entries().count(), count);
    let limits = PackingLimits { count: usize::MAX, bytes: usize::MAX, numbers: usize::MAX };
    assert_eq!(Elements::Packed(packed).class(limits), Class::Object);
}
