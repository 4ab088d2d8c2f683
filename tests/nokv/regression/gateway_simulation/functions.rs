//! A change of functions at one gateway holds at another one whose requests are slow.

use super::gateway::Answer;
use super::lab::{Lab, Shared};

const NOT_FOUND: &str = "-ERR Function not found";

/// Loads a function `f` that returns `value`.
fn load(value: u64) -> String {
    format!(
        "FUNCTION LOAD REPLACE \"#!lua name=l\\nredis.register_function('f', function() return {value} end)\""
    )
}

fn line(connection: &Shared, command: &'static str) -> impl Future<Output = Answer<String>> + use<> {
    let connection = connection.clone();
    async move { connection.lock().await.ask_for_line(command).await }
}

#[test]
fn a_call_without_keys_sees_each_change_although_timestamps_are_slow() {
    let mut lab = Lab::new();
    let ((_, loader), (gateway, caller)) = (lab.gateway(), lab.gateway());
    gateway.set_bus_lag(300);
    gateway.set_time_lag(300);
    for (change, reply) in [(load(1), ":1"), (load(2), ":2"), ("FUNCTION DELETE l".to_owned(), NOT_FOUND)] {
        lab.clients.run(5_000);
        lab.ask(&loader, &change).expect("a change");
        assert_eq!(lab.wait(line(&caller, "FCALL f 0")).as_deref(), Ok(reply), "after {change}");
    }
}

#[test]
fn a_failed_change_at_an_old_snapshot_keeps_a_newer_library() {
    let mut lab = Lab::new();
    let ((_, loader), (gateway, caller)) = (lab.gateway(), lab.gateway());
    lab.clients.run(5_000);
    gateway.set_scan_lag(800);
    let (deletion, (give, given)) = (line(&caller, "FUNCTION DELETE other"), tokio::sync::oneshot::channel());
    lab.clients.spawn(async move { drop(give.send(deletion.await)) });
    lab.clients.run(100);
    gateway.set_scan_lag(0);
    lab.ask(&loader, &load(1)).expect("a change");
    assert_eq!(lab.wait(line(&lab.connect(), "FCALL f 0")).as_deref(), Ok(":1"));
    assert_eq!(lab.wait(given).expect("a reply").as_deref(), Ok("-ERR Library not found"));
    assert_eq!(lab.wait(line(&caller, "FCALL f 0")).as_deref(), Ok(":1"));
}
