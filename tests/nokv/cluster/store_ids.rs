//! Nodes that are always started with the same arguments and no store id, as the pods of a StatefulSet are.

use std::collections::BTreeSet;

use nokv::cluster::{Client, ClusterOptions, StoreInfo};

use crate::fixture::{Nodes, until};

fn start_pod(nodes: &mut Nodes, pod: usize) {
    nodes.start_with(pod, &format!("--addr @{pod} --join @1,@2,@3"));
}

fn wipe(nodes: &mut Nodes, pod: usize) {
    nodes.kill(pod);
    std::fs::remove_dir_all(nodes.workdir(pod)).expect("removed");
}

/// The ids of the stores that are in service.
fn in_service(nodes: &Nodes) -> BTreeSet<u64> {
    let all = nodes.json("cluster stores --pd-addr @1");
    let stores = all["stores"].as_array().into_iter().flatten();
    stores.filter(|store| store["state"] == "good").filter_map(|store| store["id"].as_u64()).collect()
}

#[test]
fn a_wiped_pod_rejoins_under_a_new_id_and_two_form_no_cluster() {
    let mut nodes = Nodes::new("127.0.0.123");
    (1..=3).for_each(|pod| start_pod(&mut nodes, pod));
    assert_eq!(nodes.ok("cluster init --pd-addr @2"), "a cluster of 3 nodes\n");
    nodes.ok("set --pd-addr @1 hello world");
    nodes.await_roles("@1", &[1, 2, 3], &[]);
    nodes.terminate(1);
    start_pod(&mut nodes, 1);
    nodes.await_roles("@1", &[1, 2, 3], &[]);

    wipe(&mut nodes, 2);
    start_pod(&mut nodes, 2);
    let stores = until("the old id is given up", || {
        Some(in_service(&nodes)).filter(|ids| ids.len() == 3 && ids.last() > Some(&3))
    });
    nodes.await_roles("@1", &Vec::from_iter(stores), &[]);
    nodes.kill(1);
    assert_eq!(nodes.ok("get --pd-addr @2,@3 hello"), "world\n");

    (2..=3).for_each(|pod| wipe(&mut nodes, pod));
    (2..=3).for_each(|pod| start_pod(&mut nodes, pod));
    nodes.times_out("cluster init --pd-addr @2,@3", 1, "@1");
    let refusal = nodes.run("cluster status --pd-addr @2,@3").expect_err("they wait");
    assert!(refusal.contains("no cluster yet"), "{refusal}");
}

#[test]
fn nodes_that_join_at_once_get_different_unused_ids() {
    let mut nodes = Nodes::new("127.0.0.124");
    nodes.start_with(1, "--addr @1 --store-id 2");
    nodes.spawn(2, "--addr @2 --join @4");
    nodes.ok("cluster init --pd-addr @1");
    (3..=4).for_each(|node| nodes.spawn(node, &format!("--addr @{node} --join @1")));
    let stores = until("all have joined", || Some(in_service(&nodes)).filter(|ids| ids.len() == 4));
    assert!(stores.iter().all(|id| *id < 10), "{stores:?}");
}

#[test]
fn init_assigns_the_ids_that_the_peer_list_gives() {
    let mut nodes = Nodes::new("127.0.0.125");
    for node in 1..=3 {
        nodes.start_with(node, &format!("--addr @{node} --peer 30=@1 --peer 20=@2 --peer @3"));
    }
    nodes.ok("cluster init --pd-addr @1");
    assert_eq!(in_service(&nodes), BTreeSet::from([1, 20, 30]));
}

#[test]
fn a_node_gives_up_an_id_that_an_interrupted_init_assigned_twice() {
    let mut nodes = Nodes::new("127.0.0.126");
    let (founder, late) = (nodes.expand("@1"), nodes.start_with(2, "--addr @2 --join @1"));
    let client = Client::new(&[&late], ClusterOptions::default()).expect("a client");
    let store = |id, address: &String| StoreInfo { id, address: address.clone(), ..StoreInfo::default() };
    let enlisted = client.wait(client.cluster().enlist(&late, 1, vec![store(1, &late), store(2, &founder)]));
    assert_eq!(enlisted, Ok(1));

    nodes.start_with(1, "--addr @1");
    assert_eq!(nodes.ok("cluster init --pd-addr @1"), "a cluster of 1 node\n");
    nodes.await_roles("@1", &[1], &[2]);
    // A member keeps its id.
    client.wait(client.cluster().withdraw_store_id(&late, 2)).expect("an answer");
    let status = client.wait(client.cluster().status(&late)).expect("a status");
    assert_eq!(status.store.map(|store| store.id), Some(2));
}
