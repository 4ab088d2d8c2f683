//! Users, settings, functions and scripts hold at all gateways at once, and survive their restarts.

use std::io::Read;

use nokv::cluster::backup::{Backups, export};
use nokv_client::Span;
use nokv_client::space::front::SYSTEM;

use crate::fixture::{Redis, Server, World, until};

const RETURN_1: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
const RETURN_2: &str = "7f923f79fe76194c868d7e1d0820de36700eb649";

fn gateway(world: &World, settings: &[&str]) -> Server {
    Server::with_settings("--pd-addr", &world.addresses.join(","), &[&["--insecure"], settings].concat())
}

/// Runs lines of the form `command -> start of the reply`, one by one.
#[track_caller]
fn check(redis: &mut Redis, lines: &str) {
    for line in lines.lines() {
        let (command, expected) = line.trim().split_once(" -> ").expect("a command and its reply");
        let reply = redis.ask(command);
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

#[track_caller]
fn assert_closed(redis: &mut Redis) {
    assert_eq!(redis.input().read(&mut [0]).expect("the end of the connection"), 0);
}

#[test]
fn acl_users_apply_immediately_and_after_a_restart() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let (mut one, mut two) = (servers[0].connect(), servers[1].connect());
    check(&mut one, "ACL SETUSER u on >secret ~* +get +multi +exec -> +OK");
    check(&mut two, "AUTH u secret -> +OK\nSET k v -> -NOPERM");
    for _ in 0..10 {
        check(&mut one, "ACL SETUSER u +set -> +OK");
        check(&mut two, "SET k v -> +OK\nMULTI -> +OK\nSET k w -> +QUEUED");
        check(&mut one, "ACL SETUSER u -set -> +OK");
        check(&mut two, "EXEC -> [-NOPERM\nSET k w -> -NOPERM");
        assert_eq!(two.pipeline("GET k\nDEL k\nGET k").concat().matches("-NOPERM").count(), 1);
    }
    check(&mut one, "CONFIG SET requirepass hidden -> +OK\nCONFIG GET requirepass -> [requirepass hidden]");
    check(&mut servers[1].connect(), "GET k -> -NOAUTH\nAUTH hidden -> +OK\nGET k -> v");
    drop(servers);

    let restarted = gateway(&world, &[]);
    check(
        &mut restarted.connect(),
        "PING -> -NOAUTH\nHELLO 2 AUTH u secret -> [server\nGET k -> v\nSET k v -> -NOPERM",
    );
    let rows = world.client.wait(async {
        let cluster = world.client.cluster();
        cluster.scan(cluster.timestamps(1).await?, &SYSTEM.span(b"shared/", b"", None), 100).await
    });
    let values: Vec<u8> =
        rows.expect("rows").pairs.into_iter().flat_map(|pair| pair.value.expect("a value").value).collect();
    let text = String::from_utf8_lossy(&values);
    assert!(text.contains("+multi") && !text.contains("secret") && !text.contains("hidden"), "{text}");
}

#[test]
fn an_idle_gateway_disconnects_deleted_users_and_subscribers_that_lose_a_channel() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let mut admin = servers[0].connect();
    let [mut subscriber, mut blocked, mut recreated] = ["s", "b", "r"].map(|name| {
        check(&mut admin, &format!("ACL SETUSER {name} on nopass ~* &c +@all -> +OK"));
        let mut redis = servers[1].connect();
        check(&mut redis, &format!("AUTH {name} x -> +OK"));
        redis
    });
    check(&mut subscriber, "SUBSCRIBE c -> [subscribe");
    blocked.send("BLPOP l 0");
    until("a blocked client", || recreated.ask("INFO clients").contains("blocked_clients:1").then_some(()));
    check(&mut admin, "ACL SETUSER s resetchannels -> +OK");
    assert_closed(&mut subscriber);
    check(&mut admin, "ACL DELUSER b nobody -> :1\nRPUSH l x -> :1");
    assert_closed(&mut blocked);
    assert_eq!(admin.pipeline("MULTI\nACL DELUSER r\nACL SETUSER r on >new +@all\nEXEC")[3], "[:1 +OK]");
    assert_closed(&mut recreated);
    check(&mut admin, "LLEN l -> :1\nAUTH r new -> +OK\nACL DELUSER r -> :1");
    assert_closed(&mut admin);
}

#[test]
fn concurrent_changes_of_one_user_lose_no_rule() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    std::thread::scope(|scope| {
        for (writer, server) in servers.iter().chain(&servers).enumerate() {
            let mut redis = server.connect();
            scope.spawn(move || {
                (0..10).for_each(|nth| check(&mut redis, &format!("ACL SETUSER u ~k{writer}.{nth} -> +OK")));
            });
        }
    });
    for server in &servers {
        assert_eq!(server.connect().ask("ACL GETUSER u").matches("~k").count(), 40);
    }
}

#[test]
fn settings_that_change_answers_are_shared_and_others_are_not() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let (mut one, mut two) = (servers[0].connect(), servers[1].connect());
    check(&mut one, "HSET h a 1 b 2 -> :2\nCONFIG SET hash-max-ziplist-entries 1 timeout 900 -> +OK");
    check(&mut one, "CONFIG GET timeout -> [timeout 900]");
    let shown = "OBJECT ENCODING h -> hashtable\nCONFIG GET timeout -> [timeout 0]";
    check(&mut two, shown);
    check(&mut gateway(&world, &[]).connect(), shown);
    check(
        &mut one,
        "CONFIG SET hll-sparse-max-bytes 5 hz x -> -ERR\nCONFIG SET notify-keyspace-events E$ -> +OK",
    );
    check(&mut two, "CONFIG GET hll-sparse-max-bytes -> [hll-sparse-max-bytes 3000]");
    check(&mut two, "SUBSCRIBE __keyevent@0__:set end -> [subscribe");
    two.reply();
    check(
        &mut one,
        "SET a 1 -> +OK\nCONFIG SET notify-keyspace-events \"\" -> +OK\nSET b 1 -> +OK\nPUBLISH end x -> :1",
    );
    assert_eq!([two.reply(), two.reply()], ["[message __keyevent@0__:set a]", "[message end x]"]);
}

#[test]
fn a_transaction_sees_its_own_changes_and_a_failed_one_leaves_none() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let (mut one, mut two) = (servers[0].connect(), servers[1].connect());
    let changes = "MULTI\nACL SETUSER u on nopass ~* +get\nCONFIG SET stream-node-max-entries 7\nSCRIPT LOAD \"return 1\"";
    let shown = format!("ACL USERS\nCONFIG GET stream-node-max-entries\nSCRIPT EXISTS {RETURN_1}");
    // Together the values exceed the size of a transaction, which only the commit finds out.
    let set = "redis.call('SET', KEYS[1], string.rep('x', 7000000))";
    let too_large = (0..10).map(|nth| format!("EVAL \"{set}\" 1 big{nth}")).collect::<Vec<_>>().join("\n");
    let failed = one.pipeline(&format!("{changes}\n{too_large}\nAUTH u x\nEXEC")).pop().expect("a reply");
    assert!(failed.starts_with("-ERR"), "{failed}");
    for redis in [&mut one, &mut two] {
        assert_eq!(redis.pipeline(&shown), ["[default]", "[stream-node-max-entries 100]", "[:0]"]);
    }
    let expected = ["[default u]", "[stream-node-max-entries 7]", "[:1]"];
    let replies = one.pipeline(&format!("{changes}\n{shown}\nAUTH u x\nGET k\nEXEC"));
    assert_eq!(replies[9], format!("[+OK +OK {RETURN_1} {} +OK nil]", expected.join(" ")));
    assert_eq!(two.pipeline(&shown), expected);

    let flush = format!("MULTI\nEVALSHA {RETURN_1} 0\nSCRIPT FLUSH\nSCRIPT LOAD \"return 2\"\nEXEC");
    assert_eq!(two.pipeline(&flush)[4], format!("[:1 +OK {RETURN_2}]"));
    for server in &servers {
        check(&mut server.connect(), &format!("SCRIPT EXISTS {RETURN_1} {RETURN_2} -> [:0 :1]"));
    }
}

#[test]
fn scripts_and_functions_are_shared_immediately_and_after_a_restart() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let (mut one, mut two) = (servers[0].connect(), servers[1].connect());
    for (nth, keys) in ["0", "1 k", "0", "1 k"].into_iter().enumerate() {
        let calls = |first, second| {
            format!("EVALSHA {RETURN_1} {keys} -> {first}\nEVALSHA {RETURN_2} {keys} -> {second}")
        };
        check(&mut one, "SCRIPT FLUSH -> +OK");
        check(&mut two, &calls("-NOSCRIPT", "-NOSCRIPT"));
        check(&mut one, &format!("EVAL \"return 1\" {keys} -> :1\nSCRIPT LOAD \"return 2\" -> {RETURN_2}"));
        check(&mut two, &calls(":1", ":2"));
        let library = format!("#!lua name=l\\nredis.register_function('f', function() return {nth} end)");
        check(&mut one, &format!("FUNCTION LOAD REPLACE \"{library}\" -> l"));
        check(&mut two, &format!("FCALL f {keys} -> :{nth}"));
    }
    // Loading a script again after a flush stores it again.
    assert_eq!(
        one.pipeline("MULTI\nSCRIPT FLUSH\nSCRIPT LOAD \"return 2\"\nEXEC")[3],
        format!("[+OK {RETURN_2}]")
    );
    check(&mut two, "EVAL \"return 1\" 1 k -> :1");
    drop(servers);
    let restarted = world.server();
    let calls = format!("MULTI\nEVALSHA {RETURN_1} 0\nEVALSHA {RETURN_2} 1 k\nFCALL f 0\nEXEC");
    assert_eq!(restarted.connect().pipeline(&calls)[4], "[:1 :2 :3]");
}

#[test]
fn a_gateway_keeps_its_own_definitions_until_they_are_changed_through_it() {
    let world = World::for_redis(1);
    let own = ["--requirepass", "own", "--hll-sparse-max-bytes", "10"];
    let (plain, first, second) = (world.server(), gateway(&world, &own), gateway(&world, &own));
    let mut admin = plain.connect();
    check(&mut admin, "CONFIG SET requirepass other hll-sparse-max-bytes 20 -> +OK");
    check(
        &mut first.connect(),
        "AUTH other -> -WRONGPASS
         AUTH own -> +OK
         CONFIG GET hll-sparse-max-bytes -> [hll-sparse-max-bytes 10]
         CONFIG SET requirepass \"\" -> -ERR the configuration of this gateway protects
         ACL SETUSER default nopass -> -ERR the configuration of this gateway protects
         CONFIG SET requirepass new hll-sparse-max-bytes 30 -> +OK",
    );
    for server in [&plain, &second, &gateway(&world, &own)] {
        check(
            &mut server.connect(),
            "AUTH own -> -WRONGPASS\nAUTH new -> +OK\nCONFIG GET hll-sparse-max-bytes -> [hll-sparse-max-bytes 30]",
        );
    }
    check(&mut gateway(&world, &["--requirepass", "edited"]).connect(), "AUTH edited -> +OK");
    check(&mut admin, "CONFIG SET requirepass \"\" -> +OK");
    check(&mut plain.connect(), "PING -> +PONG");
    check(&mut first.connect(), "PING -> -NOAUTH\nAUTH own -> -WRONGPASS\nAUTH new -> +OK");
}

#[test]
fn saved_and_rewritten_files_do_not_override_later_changes() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (users, conf) = (path("users.acl"), path("redis.conf"));
    std::fs::write(&users, "user own on nopass\n").expect("a file");
    std::fs::write(&conf, format!("aclfile {}\n", users.replace('\\', "/"))).expect("a file");
    let (plain, with_files) = (world.server(), gateway(&world, &["--config", &conf]));
    let mut admin = plain.connect();
    check(&mut admin, "ACL SETUSER u on nopass -> +OK\nCONFIG SET hll-sparse-max-bytes 20 -> +OK");
    check(&mut with_files.connect(), "ACL USERS -> [default own u]\nACL SAVE -> +OK\nCONFIG REWRITE -> +OK");
    assert!(std::fs::read_to_string(&users).expect("a file").contains("user u on"));
    let owner = |redis: &mut Redis, name: &str| redis.ask(&format!("ACL GETUSER {name}"));
    check(&mut admin, "ACL SETUSER v -> +OK\nCONFIG SET hll-sparse-max-bytes 30 -> +OK");
    assert!(
        owner(&mut admin, "u").ends_with("owner files]")
            && owner(&mut admin, "v").ends_with("owner cluster]")
    );
    // This gateway does not have the user `own`, but the removal holds where files define it.
    check(&mut admin, "ACL DELUSER u own -> :1");

    let restarted = gateway(&world, &["--config", &conf]);
    let mut redis = restarted.connect();
    check(
        &mut redis,
        "ACL USERS -> [default v]\nCONFIG GET hll-sparse-max-bytes -> [hll-sparse-max-bytes 30]",
    );
    std::fs::write(&users, "user w on nopass\n").expect("a file");
    check(&mut redis, "ACL LOAD -> +OK\nACL USERS -> [default w]");
    check(&mut admin, "ACL USERS -> [default w]\nACL DELUSER w -> :1");
    check(&mut gateway(&world, &["--config", &conf]).connect(), "ACL USERS -> [default]");
}

#[test]
fn a_restored_cluster_has_the_shared_state_and_an_exported_database_ignores_users() {
    let (world, target, dir) =
        (World::for_redis(1), World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let path = |name: &str| dir.path().join(name).display().to_string();
    check(
        &mut world.server().connect(),
        "ACL SETUSER u -> +OK\nSCRIPT LOAD \"return 1\" -> e0\nSET k v -> +OK",
    );
    let backups = Backups::new(&path("backups"));
    backups.take(&world.client, &mut |_| {}).expect("a backup");
    // The note of a script is no data, so the cluster still counts as empty.
    check(&mut target.server().connect(), "EVAL \"return 2\" 0 -> :2");
    backups.restore(&target.client, None, &mut |_| {}).expect("a restore");
    let servers = [target.server(), target.server()];
    let (mut one, mut two) = (servers[0].connect(), servers[1].connect());
    check(&mut one, &format!("ACL USERS -> [default u]\nEVALSHA {RETURN_1} 0 -> :1\nACL DELUSER u -> :1"));
    check(&mut two, "ACL USERS -> [default]");

    export(&world.client, &Span::default(), path("export").as_ref(), &mut |_| {}).expect("an export");
    check(&mut Server::start("--workdir", &path("export")).connect(), "GET k -> v\nACL USERS -> [default]");
}

#[test]
fn config_rewrite_stores_a_rotated_password_and_no_edit_revives_the_old_one() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let conf = dir.path().join("redis.conf").display().to_string();
    let original = "requirepass root\nuser app on >leaked ~* +@all\n";
    std::fs::write(&conf, original).expect("a file");
    let commands = "AUTH root -> +OK\nACL SETUSER app resetpass >fresh -> +OK\nCONFIG REWRITE -> +OK";
    check(&mut gateway(&world, &["--config", &conf]).connect(), commands);
    let rewritten = std::fs::read_to_string(&conf).expect("a file");
    for (text, fresh) in [(&rewritten[..], "+OK"), (original, "-WRONGPASS")] {
        std::fs::write(&conf, text.replace("+@all", "+@all -keys")).expect("a file");
        let logins = format!("AUTH app leaked -> -WRONGPASS\nAUTH app fresh -> {fresh}");
        check(&mut gateway(&world, &["--config", &conf]).connect(), &logins);
    }
}

#[test]
fn requirepass_closes_an_open_default_user_and_its_replacement_survives_a_restart() {
    for (has_aclfile, load, store) in [(false, "", "CONFIG REWRITE"), (true, "ACL LOAD -> +OK\n", "ACL SAVE")]
    {
        let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
        let [conf, users] =
            ["redis.conf", "users.acl"].map(|name| dir.path().join(name).display().to_string());
        let open = "user default on nopass ~* &* +@all";
        let line =
            if has_aclfile { format!("aclfile {}", users.replace('\\', "/")) } else { open.to_owned() };
        std::fs::write(&users, open).expect("a file");
        std::fs::write(&conf, format!("{line}\nrequirepass old\n")).expect("a file");

        let first = gateway(&world, &["--config", &conf]);
        check(&mut first.connect(), &format!("PING -> -NOAUTH\nAUTH old -> +OK\n{load}PING -> +PONG"));
        let rotation = format!("ACL SETUSER default resetpass >new -> +OK\n{store} -> +OK");
        check(&mut first.connect(), &format!("PING -> -NOAUTH\nAUTH old -> +OK\n{rotation}"));
        let restarted = gateway(&world, &["--config", &conf]);
        check(&mut restarted.connect(), "PING -> -NOAUTH\nAUTH old -> -WRONGPASS\nAUTH new -> +OK");
    }
}

#[test]
fn a_running_gateway_demands_the_restored_password_unless_its_cluster_got_one_first() {
    let (source, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let commands = "SET k v -> +OK\nACL SETUSER u on >u ~* +get -> +OK\nCONFIG SET requirepass old -> +OK";
    check(&mut source.server().connect(), commands);
    let backups = Backups::new(&dir.path().display().to_string());
    backups.take(&source.client, &mut |_| {}).expect("a backup");
    for (first, [works, fails]) in [(false, ["old", "new"]), (true, ["new", "old"])] {
        let target = World::for_redis(1);
        let server = target.server();
        let mut connected = server.connect();
        check(&mut connected, if first { "CONFIG SET requirepass new -> +OK" } else { "GET k -> nil" });
        let mut is_checked = false;
        let mut while_writing = |_| is_checked = server.connect().ask("GET k").starts_with("-NOAUTH");
        backups.restore(&target.client, None, &mut while_writing).expect("a restore");
        assert!(is_checked);
        let logins = format!("AUTH {fails} -> -WRONGPASS\nAUTH {works} -> +OK\nAUTH u u -> +OK\nGET k -> v");
        check(&mut server.connect(), &logins);
        if !first {
            connected.send("GET k");
            assert!(
                !matches!(connected.input().read(&mut [0]), Ok(1)),
                "a client without a password is served"
            );
        }
    }
}

#[test]
fn logins_and_scripts_without_keys_need_no_cluster() {
    let mut world = World::for_redis(1);
    let server = world.server();
    check(&mut server.connect(), "ACL SETUSER u on >secret +@all -get -> +OK");
    world.nodes.clear();
    check(
        &mut server.connect(),
        &format!(
            "PING -> +PONG
             AUTH u wrong -> -WRONGPASS
             AUTH u secret -> +OK
             GET k -> -NOPERM
             CONFIG SET timeout 900 -> +OK
             EVAL \"return 1\" 0 -> :1
             EVALSHA {RETURN_1} 0 -> :1"
        ),
    );
}
