//! Several gateways answer as one Redis.

use super::gateway::Reply;
use super::lab::{Lab, Shared};

fn text(lab: &mut Lab, connection: &Shared, command: &str) -> String {
    lab.ask(connection, command).expect("a reply").word().to_owned()
}

#[test]
fn an_acknowledged_subscription_counts_at_every_gateway() {
    let mut lab = Lab::new();
    let (_, early) = lab.gateway();
    let [by_name, by_shard, brief] = [(); 3].map(|()| lab.connect());
    lab.ask(&early, "PSUBSCRIBE c*").expect("a subscription");
    let (gateway, asker) = lab.gateway();
    assert_eq!(lab.number(&asker, "PUBSUB NUMPAT"), 1);
    gateway.set_bus_lag(50);
    lab.ask(&by_name, "SUBSCRIBE c").expect("a subscription");
    assert_eq!(lab.number(&asker, "PUBLISH c x"), 2);
    assert_eq!(lab.number(&asker, "MULTI PUBLISH c x"), 2);
    assert_eq!(lab.number(&asker, "EVAL \"return redis.call('publish', 'c', 'x')\" 1 k"), 2);
    lab.ask(&by_shard, "SSUBSCRIBE c").expect("a subscription");
    assert_eq!(lab.number(&asker, "SPUBLISH c x"), 1);
    for (command, count) in [("SUBSCRIBE d", 1), ("UNSUBSCRIBE d", 0)] {
        lab.ask(&brief, command).expect("a confirmation");
        assert_eq!(lab.ask(&asker, "PUBSUB NUMSUB d").expect("counts").parts()[1].number(), count);
    }
    drop(by_name);
    lab.clients.run(500);
    assert_eq!(lab.number(&asker, "PUBLISH c x"), 1);
}

#[test]
fn clients_of_another_gateway_are_listed_unblocked_and_killed() {
    let mut lab = Lab::new();
    let ((_, worker), (_, admin)) = (lab.gateway(), lab.gateway());
    let id = lab.number(&worker, "CLIENT ID");
    assert_ne!(id, lab.number(&admin, "CLIENT ID"));
    let popped = lab.start(&worker, &["BLPOP l 0"]);
    lab.clients.run(200);
    for list in ["CLIENT LIST", "MULTI CLIENT LIST"] {
        assert!(text(&mut lab, &admin, list).contains(&format!("id={id} ")), "{list}");
    }
    let info = text(&mut lab, &admin, "INFO clients");
    assert!(info.contains("connected_clients:2") && info.contains("blocked_clients:1"), "{info}");
    assert_eq!(lab.number(&admin, &format!("CLIENT UNBLOCK {id}")), 1);
    assert_eq!(lab.wait(popped).expect("an answer").0, [Ok(Reply::Nil)]);
    assert_eq!(lab.number(&admin, &format!("CLIENT KILL ID {id}")), 1);
    assert!(lab.ask(&worker, "PING").is_err());
}

#[test]
fn a_stalled_gateway_delays_one_command() {
    let mut lab = Lab::new();
    let ((stalled, _), (_, subscriber)) = (lab.gateway(), lab.gateway());
    stalled.set_bus_lag(30_000);
    let waits = ["a", "b", "c", "d"].map(|name| lab.pipeline(&subscriber, &[format!("SUBSCRIBE {name}")]).1);
    assert!((1000..1500).contains(&waits.iter().sum::<u64>()), "{waits:?}");
}

#[test]
fn blocked_clients_of_two_gateways_are_served_in_order_from_their_first_key() {
    // The keys lie in one region, or in two.
    for low in ["a:low", "c:low"] {
        let mut lab = Lab::with_regions(3);
        let (first, third) = (lab.gateway().1, lab.connect());
        let (second, fourth, producer) = (lab.gateway().1, lab.connect(), lab.connect());
        let pops = [&first, &second, &third, &fourth].map(|worker| {
            let pop = lab.start(worker, &[format!("BLPOP a:high {low} 0")]);
            lab.clients.run(100);
            pop
        });
        lab.pipeline(&producer, &["MULTI", &format!("RPUSH {low} 4"), "RPUSH a:high 1 2 3", "EXEC"]);
        let jobs =
            pops.map(|pop| lab.wait(pop).expect("an answer").0.remove(0).expect("a job").parts()[1].number());
        assert_eq!(jobs, [1, 2, 3, 4], "{low}");
    }
}
