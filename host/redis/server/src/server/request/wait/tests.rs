//! Histories of events, and whether a close cancels the request after them.

use super::WaitEvent::{
    Backlogged, EndOfInput, Expecting, HeldUp, OutOfConnections, Postponed, ProcessPaused, QueueEmpty,
    Received, Replied, Resumed,
};
use super::{BUFFERED_BYTES_MAX, Expects, WaitEvent, WaitState};

const TICK: WaitEvent = HeldUp { has_left: false, replies_on: true };
const TICK_CLOSED: WaitEvent = HeldUp { has_left: true, replies_on: true };
const TICK_MUTED: WaitEvent = HeldUp { has_left: false, replies_on: false };
const POP: WaitEvent = Expecting(Expects::Element);
const NEXT_REPLIES: WaitEvent = Resumed { next: Some(Expects::Reply), replies_on: true };
const NEXT_UNKNOWN: WaitEvent = Resumed { next: None, replies_on: true };

fn after(events: &[WaitEvent]) -> WaitState {
    events.iter().copied().fold(WaitState::default(), WaitState::next)
}

#[test]
fn close_cancels_only_after_the_client_was_seen_waiting() {
    let cases: &[(&str, &[WaitEvent], bool)] = &[
        ("no wait", &[], false),
        ("one tick", &[TICK], false),
        ("two ticks", &[TICK, TICK], true),
        ("closed after the second tick", &[TICK, TICK, EndOfInput, TICK_CLOSED], true),
        ("closed before the second tick", &[TICK, TICK_CLOSED, EndOfInput], false),
        ("an early close covers later requests", &[TICK_CLOSED, QueueEmpty, ProcessPaused], false),
        ("an early close at maxclients", &[TICK_CLOSED, TICK_CLOSED, OutOfConnections], true),
        ("a short wait at maxclients", &[TICK_CLOSED, OutOfConnections, ProcessPaused], false),
        ("an early close of a pop", &[POP, TICK_CLOSED, TICK_CLOSED], true),
        ("a postponed pop", &[Postponed(Expects::Element)], true),
        ("another postponed command", &[Postponed(Expects::Reply)], false),
        ("a paused process", &[ProcessPaused], true),
        ("input that fits the buffers", &[TICK, TICK, Received(BUFFERED_BYTES_MAX)], true),
        ("more input than that", &[TICK, TICK, Received(BUFFERED_BYTES_MAX), Received(1)], false),
        ("behind a long wait", &[TICK, TICK, Replied], true),
        ("behind a short wait", &[TICK, Replied, TICK], false),
        ("a bulk load", &[TICK, TICK, Backlogged(true), Replied], false),
        ("sent after the reply", &[TICK, TICK, Replied, QueueEmpty], false),
        ("CLIENT REPLY itself", &[Expecting(Expects::Nothing), TICK, TICK], false),
        ("a silent wait", &[TICK_MUTED, TICK_MUTED], false),
        ("a reply behind a silent wait", &[TICK_MUTED, TICK_MUTED, NEXT_REPLIES], true),
        ("nothing behind a silent wait", &[TICK_MUTED, TICK_MUTED, NEXT_UNKNOWN], false),
        ("sent after a silent wait", &[TICK_MUTED, TICK_MUTED, Received(1), NEXT_REPLIES], false),
    ];
    for &(name, events, cancels) in cases {
        assert_eq!(after(events).close_cancels(true), cancels, "{name}");
    }
}

#[test]
fn close_cancels_only_pops_while_replies_are_off() {
    assert!(!after(&[ProcessPaused]).close_cancels(false));
    assert!(after(&[POP, TICK_MUTED, TICK_MUTED]).close_cancels(false));
}
