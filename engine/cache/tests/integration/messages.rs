//! Messages on their way between cores.

use bytes::Bytes;
use cache::session::SubscriptionKind;
use cache::{Cache, CoreId, Effect, JobState};
use protocol::Arg;
use rig::{Rig, Written, words};

#[test]
fn a_large_message_is_held_once_until_its_last_receiver_has_it() {
    let mut rig = Rig::on_cores(3);
    let node = rig.node();
    for (core, command) in [(0, "SUBSCRIBE news"), (1, "PSUBSCRIBE n* ne*"), (2, "PSUBSCRIBE new*")] {
        node.client = node.connect_to(CoreId(core));
        node.text(command);
    }
    let (payload, publisher) = ("m".repeat(100_000), CoreId(1));
    assert_eq!(node.cache(publisher).publish(SubscriptionKind::Channel, b"news", &Arg::new(payload.as_bytes())), 4);
    assert!((100_000..101_000).contains(&node.cache(publisher).pubsub.ledger.held_bytes()));

    let (mut effects, mut pushed) = (node.cache(publisher).take_effects(), Vec::new());
    while let Some(effect) = effects.pop() {
        match effect {
            Effect::Publish { core, message } => {
                node.cache(core).receive_message(message);
                effects.extend(node.cache(core).take_effects());
            }
            Effect::Push { message, .. } => pushed.push(message),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(pushed.len(), 4);
    while let Some(message) = pushed.pop() {
        assert!(message.bytes.len() < 100 && message.shared[0].1 == payload);
        assert_eq!(node.cache(publisher).pubsub.ledger.held_bytes(), 100_000);
    }
    assert_eq!(node.cache(publisher).pubsub.ledger.held_bytes(), 0);
}

#[test]
fn messages_that_cannot_wait_are_shared_once_their_copies_add_up() {
    let mut rig = Rig::on_cores(1);
    let node = rig.node();
    node.text("SUBSCRIBE news");
    let cache = node.cache(CoreId(0));
    let copied_bytes = |cache: &mut Cache, count| -> usize {
        (0..count).for_each(|_| _ = cache.publish(SubscriptionKind::Channel, b"news", &Arg::new(&[b'm'; 3000])));
        let size = |effect| if let Effect::Push { message, .. } = effect { message.bytes.len() } else { 0 };
        cache.take_effects().into_iter().map(size).sum()
    };
    assert!(copied_bytes(cache, 2000) < 1_200_000);
    cache.charge(0);
    assert!(copied_bytes(cache, 1) > 3000);
}

/// The publisher, the channel's home and the subscriber are on three different cores.
#[test]
fn unsubscribe_waits_for_a_counted_message_that_has_not_reached_its_home() {
    let mut rig = Rig::on_cores(3);
    let node = rig.node();
    node.client = node.connect_to(CoreId(2));
    node.text("SUBSCRIBE news");
    assert_eq!(node.cache(CoreId(1)).publish(SubscriptionKind::Channel, b"news", &Arg::new(b"late")), 1);
    let Some(Effect::Publish { core: home, message }) = node.cache(CoreId(1)).take_effects().pop() else {
        panic!("the message goes to its home")
    };

    let (args, mut written) = (words("UNSUBSCRIBE").into_iter().map(Bytes::from), Written::default());
    let mut job = node.begin(&args.collect::<Vec<_>>(), &mut written).unwrap();
    assert_eq!([(); 2].map(|()| node.resume(&mut job, &mut written)), [JobState::More; 2]);
    assert_eq!(node.cache(CoreId(1)).publish(SubscriptionKind::Channel, b"news", &Arg::new(b"uncounted")), 0);
    node.cache(home).receive_message(message);
    assert_eq!(node.messages(), [(2, "['message' 'news' 'late']".to_owned())]);
    assert_eq!(node.resume(&mut job, &mut written), JobState::Done);
    assert!(!node.cache(CoreId(2)).pubsub.has_topics());
}
