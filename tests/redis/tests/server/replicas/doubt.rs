//! A switch whose request or reply is lost ends with one master.

use nokv_testkit::resp::Client;
use nokv_vfs_mem::MemFs;

use super::node::{Node, until};
use super::relay::{Loss, Relay};

struct Switch {
    old: Node,
    new: Node,
    relay: Relay,
    /// The settings of `new`. Those of `old` are empty.
    conf: String,
    /// The disk of `new` before the first write.
    earlier: MemFs,
}

impl Switch {
    /// A pair whose `count` is 1.
    fn prepare(loss: Loss) -> Self {
        let mut old = Node::new("");
        let mut new = Node::new("");
        let relay = Relay::to(new.at, loss);
        let conf = format!("{}\n{}", old.as_master(), relay.announcement());
        new.stop();
        new.start(&conf);
        new.catch_up(&mut old);
        let earlier = new.disk.kill_clone();
        assert_eq!([old.ask("INCR count"), old.ask("WAIT 1 0")], [":1", ":1"]);
        Self { old, new, relay, conf, earlier }
    }

    fn in_doubt(loss: Loss) -> Self {
        let mut switch = Self::prepare(loss);
        switch.relay.switch(&mut switch.old, "");
        switch
    }

    fn paused_write(&self) -> Client {
        let mut writer = Client::new(self.old.at);
        writer.send("INCR count");
        writer
    }

    /// Checks that `new` is the only master, and has this `count`.
    fn ends_switched(&mut self, count: &str) {
        until("the switch ends", || self.old.info("master_failover_state") == "no-failover");
        assert_eq!([self.old.info("role"), self.new.info("role")], ["slave", "master"]);
        self.old.catch_up(&mut self.new);
        assert_eq!([self.old.ask("GET count"), self.new.ask("GET count")], [count, count]);
    }
}

/// Repeats `FAILOVER ABORT` while the outcome is unknown.
pub fn abort(node: &mut Node) {
    until("the abort ends", || !node.ask("FAILOVER ABORT").contains("may have taken over"));
}

#[test]
fn a_doubt_ends_by_itself_and_copies_no_data() {
    for loss in [Loss::Request, Loss::Reply] {
        let mut switch = Switch::in_doubt(loss);
        let mut writer = switch.paused_write();
        switch.relay.heal();
        assert!(writer.reply().starts_with("-READONLY"));
        switch.ends_switched("1");
        assert_eq!(switch.new.info("sync_full"), "0");
    }
}

#[test]
fn a_forced_switch_whose_reply_is_lost_ends_with_a_full_sync() {
    let mut switch = Switch::prepare(Loss::Reply);
    switch.new.ask("CLIENT PAUSE 600000 WRITE");
    switch.old.ask("INCR count");
    switch.relay.switch(&mut switch.old, "FORCE TIMEOUT 1");
    switch.new.ask("CLIENT UNPAUSE");
    switch.relay.heal();
    switch.ends_switched("1");
}

#[test]
fn an_abort_after_the_takeover_makes_no_second_master() {
    let mut switch = Switch::in_doubt(Loss::Reply);
    let mut writer = switch.paused_write();
    assert!(switch.old.ask("FAILOVER ABORT").contains("may have taken over"));
    assert_eq!([switch.old.info("role"), switch.new.ask("INCR count")], ["slave", ":2"]);

    switch.relay.heal();
    assert!(writer.reply().starts_with("-READONLY"));
    switch.ends_switched("2");
}

#[test]
fn a_request_that_arrives_after_an_abort_is_refused() {
    let mut switch = Switch::in_doubt(Loss::Request);
    let mut writer = switch.paused_write();
    abort(&mut switch.old);
    assert!(switch.relay.deliver_late().contains("replid must match"));
    assert_eq!(writer.reply(), ":2");

    switch.new.catch_up(&mut switch.old);
    assert_eq!([switch.new.ask("GET count"), switch.old.info("sync_full")], ["2", "1"]);
    switch.old.crash("");
    assert_eq!(switch.old.ask("INCR count"), ":3");
}

#[test]
fn replicaof_ends_a_doubt_by_force() {
    let mut switch = Switch::in_doubt(Loss::Reply);
    assert_eq!(switch.old.ask(&switch.new.as_master()), "+OK");
    switch.ends_switched("1");

    let mut switch = Switch::in_doubt(Loss::Request);
    switch.new.stop();
    let mut writer = switch.paused_write();
    assert_eq!([switch.old.ask("REPLICAOF NO ONE"), writer.reply()], ["+OK", ":2"]);
}

#[test]
fn a_former_master_that_crashes_in_doubt_takes_no_writes() {
    for loss in [Loss::Request, Loss::Reply] {
        let mut switch = Switch::in_doubt(loss);
        switch.old.crash("replica-read-only no");
        assert!(switch.old.ask("INCR count").starts_with("-READONLY"));
        switch.relay.heal();
        switch.ends_switched("1");
    }
}

#[test]
fn a_new_master_that_crashes_in_doubt_keeps_its_role_and_its_writes() {
    let mut switch = Switch::in_doubt(Loss::Reply);
    assert_eq!(switch.new.ask("INCR count"), ":2");
    switch.new.crash(&switch.conf);
    switch.relay.heal();
    switch.ends_switched("2");
}

#[test]
fn a_target_that_has_lost_writes_catches_up_before_it_takes_over() {
    // The former master may log in as a user without `INFO`.
    for allows_info in [true, false] {
        let mut switch = Switch::in_doubt(Loss::Request);
        if !allows_info {
            assert_eq!(switch.old.ask("CONFIG SET masteruser sync masterauth secret"), "+OK");
        }

        // At first it cannot reach its master.
        switch.new.stop();
        switch.new.disk = switch.earlier.kill_clone();
        let user = "user sync on >secret +psync +replconf +ping";
        switch.new.start(&format!("{}\n{}\n{user}", switch.new.as_master(), switch.relay.announcement()));
        switch.relay.heal();
        until("the master has looked", || switch.old.info("nokv_master_link_error").contains("catch up"));
        switch.new.ask(&switch.old.as_master());
        switch.ends_switched("1");
    }
}

#[test]
fn a_doubt_ends_after_both_servers_have_crashed() {
    for is_aborted in [false, true] {
        let mut switch = Switch::in_doubt(Loss::Request);
        switch.new.stop();
        switch.old.crash("");
        // The target lacks the end of the stream, which its master's backlog no longer has.
        switch.new.disk = switch.earlier.kill_clone();
        if is_aborted {
            let mut operator = Client::new(switch.old.at);
            operator.send("FAILOVER ABORT");
            until("the abort begins", || switch.old.ask("CLIENT LIST").contains("cmd=failover"));
        }
        switch.new.start(&switch.conf);
        switch.relay.heal();

        if is_aborted {
            abort(&mut switch.old);
            assert_eq!(switch.old.ask("INCR count"), ":2");
            switch.new.catch_up(&mut switch.old);
        } else {
            switch.ends_switched("1");
        }
    }
}

#[test]
fn an_empty_master_at_the_targets_address_is_not_followed() {
    let mut switch = Switch::in_doubt(Loss::Reply);
    switch.new.stop();
    switch.new.disk = MemFs::new();
    switch.new.start("");
    switch.relay.heal();
    until("the master has looked", || switch.old.info("nokv_master_link_error").contains("another history"));
    assert_eq!([switch.old.ask("GET count"), switch.old.info("role")], ["1", "slave"]);
}
