//! With a password, no layout of the manual shows a key or a value to a client without credentials: on no port
//! that it opens, in no log, and in no file that other users may read.
#![cfg(target_os = "linux")]

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nokv_testkit::process::TestProcess;
use tempfile::TempDir;

use crate::fixture::{NOKV, Redis, until, wait_until};
use crate::serving::{free, run};

/// A part of both the key and the value.
const MARK: &str = "qZxMarkedVwK";
const NODE_TLS: &str = "--cluster-ca certs/ca.pem --cluster-cert certs/node.pem --cluster-key certs/node.key";
const APP_TLS: &str = "--cluster-ca certs/ca.pem --cluster-cert certs/app.pem --cluster-key certs/app.key";
const REDIS_TLS: &str =
    "--tls-cert-file certs/node.pem --tls-key-file certs/node.key --tls-ca-cert-file certs/redis-ca.pem";

/// Processes in one directory. In their command lines, `@0` to `@9` are addresses, and `#0` to `#9` their ports.
struct Site {
    processes: Vec<TestProcess>,
    addresses: Vec<String>,
    dir: TempDir,
}

impl Site {
    fn new(host: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let site = Self { processes: Vec::new(), addresses: (0..10).map(|_| free(host)).collect(), dir };
        site.write("password", "secret");
        site.write("shared", "a-secret-of-all-nodes");
        site.write("redis.conf", "requirepass secret");
        site.write("own-ca.toml", "[redis]\ntls-ca-cert-file = \"certs/redis-ca.pem\"");
        site.run(&format!("cluster certs certs {host} --app app")).expect("certificates");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), format!("{text}\n")).expect("a file");
    }

    fn expand(&self, line: &str) -> String {
        let host = self.addresses[0].split(':').next().unwrap_or_default();
        self.addresses.iter().enumerate().fold(line.replace("HOST", host), |line, (at, address)| {
            let port = address.rsplit(':').next().unwrap_or_default();
            line.replace(&format!("@{at}"), address).replace(&format!("#{at}"), port)
        })
    }

    fn run(&self, line: &str) -> Result<String, String> {
        run(self.dir.path(), "", &self.expand(line))
    }

    /// Starts a server, which logs all that it can to the file `log`.
    fn start(&mut self, line: &str) {
        let log = fs::File::options().create(true).append(true).open(self.path("log")).expect("a log");
        let mut command = Command::new(NOKV);
        command.args(self.expand(line).split(' ')).current_dir(&self.dir).env_remove("NOKV_CLUSTER");
        command.env("NOKV_LOG", "debug").stdout(Stdio::null()).stderr(log);
        self.processes.push(TestProcess::spawn(&mut command));
    }

    fn stop(&mut self) {
        for mut process in self.processes.drain(..) {
            process.terminate();
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).expect("the log")
    }

    /// A connection to the Redis port `@0`, without TLS.
    fn redis(&self) -> Redis {
        until("the server listens", || TcpStream::connect(&self.addresses[0]).ok());
        Redis::new(&self.addresses[0])
    }

    /// Sends commands with the application's certificate, and returns the replies.
    fn talk_tls(&self, address: &str, commands: &str) -> String {
        until("the server listens", || TcpStream::connect(address).ok());
        let mut client = Command::new("openssl");
        client.args([
            "s_client",
            "-quiet",
            "-cert",
            "certs/app.pem",
            "-key",
            "certs/app.key",
            "-connect",
            address,
        ]);
        client.current_dir(&self.dir).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut client = client.spawn().expect("openssl runs");
        // A port without TLS may have closed the connection already.
        let _ = write!(client.stdin.take().expect("its input"), "{commands}\r\nQUIT\r\n");
        String::from_utf8_lossy(&client.wait_with_output().expect("its output").stdout).into_owned()
    }

    /// The TCP addresses at which the processes and their children listen.
    fn ports(&self) -> Vec<String> {
        let read = |path: String| fs::read_to_string(path).unwrap_or_default();
        let mut pids = Vec::from_iter(self.processes.iter().map(|process| process.id().to_string()));
        let nodes = nokv::cluster::local::read_nodes(&self.path("local"));
        pids.extend(nodes.iter().map(|node| node["pid"].to_string()));
        let descriptors = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten();
        let own = Vec::from_iter(descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()));

        let listener = |line: &str| {
            let fields = Vec::from_iter(line.split_whitespace());
            let (host, port) = fields[1].split_once(':')?;
            let host = Ipv4Addr::from(u32::from_str_radix(host, 16).ok()?.to_ne_bytes());
            let is_own = fields[3] == "0A" && own.contains(&format!("socket:[{}]", fields[9]).into());
            is_own.then(|| Some(format!("{host}:{}", u16::from_str_radix(port, 16).ok()?)))?
        };
        read("/proc/net/tcp".to_owned()).lines().filter_map(listener).collect()
    }

    /// All that a client without a password gets from `address`, in each protocol.
    fn ask_without_password(&self, address: &str) -> String {
        let exchange = |request: String| {
            let mut stream = TcpStream::connect(address).expect("a connection");
            stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
            stream.write_all(request.as_bytes()).expect("a request");
            let mut answer = Vec::new();
            // A port of another protocol may reset the connection.
            let _ = stream.read_to_end(&mut answer);
            String::from_utf8_lossy(&answer).into_owned()
        };
        let http =
            |path| exchange(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"));
        let pages = ["/", "/metrics", "/debug/vars", "/health", "/ready"].map(http).concat();
        if pages.starts_with("HTTP/1.1 200") {
            return pages;
        }

        // The blank line ends a request for a port that expects HTTP.
        let commands = "AUTH default any\r\nKEYS *\r\nRESET\r\nKEYS *\r\nSLOWLOG GET\r\nQUIT\r\n\r\n";
        let native = |flags| {
            let answer = self.run(&format!("cluster regions --timeout 1s --cluster {address}{flags}"));
            // Whoever may see the bounds of regions may also read keys.
            answer.map_or_else(|refusal| refusal, |regions| format!("{regions} {MARK}"))
        };
        pages + &exchange(commands.to_owned()) + &native(String::new()) + &native(format!(" {APP_TLS}"))
    }
}

/// The files below `dir` that have the mark, and that other users can read.
fn exposed_files(dir: &Path) -> Vec<PathBuf> {
    let mut exposed = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        // A file of a running server may vanish.
        let Ok(metadata) = entry.metadata() else { continue };
        let (path, mode) = (entry.path(), metadata.permissions().mode());
        if metadata.is_dir() && mode & 0o011 != 0 {
            exposed.extend(exposed_files(&path));
        } else if mode & 0o044 != 0
            && fs::read(&path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(MARK))
        {
            exposed.push(path);
        }
    }
    exposed
}

struct Layout {
    servers: &'static [&'static str],
    /// The flags with which an administrator creates the cluster, and then reaches it.
    init: &'static str,
    admin: &'static str,
    /// How the owner's Redis client, at `@0`, gets in.
    login: &'static str,
    has_tls: bool,
    ports: usize,
}

const PLAIN: Layout =
    Layout { servers: &[], init: "", admin: "", login: "AUTH secret", has_tls: false, ports: 0 };
const SETS_PASSWORD: &str = "CONFIG SET requirepass secret";

const LAYOUTS: [Layout; 8] = [
    Layout {
        servers: &["redis --config redis.conf --workdir db --addr @0 --metrics-addr @9"],
        ports: 2,
        ..PLAIN
    },
    // Certificates alone.
    Layout {
        servers: &["redis --workdir db --bind HOST --port 0 --tls-port #0 REDIS_TLS --metrics-addr @9"],
        login: "PING",
        has_tls: true,
        ports: 2,
        ..PLAIN
    },
    Layout {
        servers: &[
            "serve --workdir n --addr @1 --redis-addr @0 --redis-password-file password --metrics-addr @9",
        ],
        init: "--cluster @1",
        admin: "--cluster @1 --token-file n/SECRET",
        ports: 3,
        ..PLAIN
    },
    Layout {
        servers: &["serve --workdir n --addr @1 --redis-addr @0 --metrics-addr @9"],
        init: "--cluster @1",
        admin: "--cluster @1 --token-file n/SECRET",
        login: SETS_PASSWORD,
        ports: 3,
        ..PLAIN
    },
    // The tutorial.
    Layout {
        servers: &[
            "serve --workdir n1 --addr @1 --join @1,@2,@3 --token-file shared",
            "serve --workdir n2 --addr @2 --join @1,@2,@3 --token-file shared",
            "serve --workdir n3 --addr @3 --join @1,@2,@3 --token-file shared --metrics-addr @8",
            "redis --config redis.conf --addr @0 --cluster @1,@2,@3 --token-file shared --metrics-addr @9",
        ],
        init: "--cluster @1,@2,@3 --token-file shared",
        admin: "--cluster @1,@2,@3 --token-file shared",
        ports: 6,
        ..PLAIN
    },
    Layout {
        servers: &[
            "cluster --workdir local --redis-addr @0 --redis-password-file password --metrics-addr @9",
        ],
        admin: "--workdir local",
        ports: 8,
        ..PLAIN
    },
    Layout {
        servers: &["cluster --workdir local --redis-addr @0"],
        admin: "--workdir local",
        login: SETS_PASSWORD,
        ports: 4,
        ..PLAIN
    },
    // The deployment guide.
    Layout {
        servers: &[
            "serve --workdir n --addr @1 NODE_TLS --redis-addr @0 --redis-tls --redis-password-file password \
                    --config own-ca.toml --metrics-addr @9",
        ],
        init: "--cluster @1 NODE_TLS",
        admin: "--cluster @1 NODE_TLS",
        has_tls: true,
        ports: 3,
        ..PLAIN
    },
];

fn with_tls(line: &str) -> String {
    line.replace("NODE_TLS", NODE_TLS).replace("REDIS_TLS", REDIS_TLS)
}

#[test]
fn no_layout_shows_its_data_without_credentials() {
    for layout in LAYOUTS {
        let name = layout.servers[0];
        let mut site = Site::new("127.0.72.1");
        layout.servers.iter().for_each(|line| site.start(&with_tls(line)));
        if !layout.init.is_empty() {
            site.run(&with_tls(&format!("cluster init {}", layout.init))).expect(name);
        }

        // The key becomes hot, slow, denied and the bound of a region.
        let key = format!("key:{MARK}");
        let reads = format!("GET {key}\n").repeat(200);
        let commands = format!(
            "{}\nCONFIG SET slowlog-log-slower-than 0\nSET {key} {MARK}\n{reads}ACL SETUSER other on >other +get\n\
             AUTH other other\nGET {key}",
            layout.login
        );
        let replies = if layout.has_tls {
            site.talk_tls(&site.addresses[0], &commands)
        } else {
            site.redis().pipeline(&commands).concat()
        };
        assert!(replies.matches(MARK).count() >= 200 && replies.contains("NOPERM"), "{name}: {replies}");
        if !layout.admin.is_empty() {
            site.run(&with_tls(&format!("cluster split {key} {}", layout.admin))).expect(name);
        }

        let ports = site.ports();
        assert_eq!(ports.len(), layout.ports, "{name}: {ports:?}");
        for address in ports {
            let answers = site.ask_without_password(&address);
            assert!(!answers.contains(MARK), "{name}, at {address}: {answers}");
        }
        assert!(!site.log().contains(MARK), "{name}: {}", site.log());
        assert_eq!(exposed_files(site.dir.path()), [""; 0].map(PathBuf::from), "{name}");
    }
}

#[test]
fn the_secret_closes_open_connections_and_outlasts_a_restart_and_the_password() {
    let mut site = Site::new("127.0.72.2");
    let serve = "serve --workdir n --addr @1 --redis-addr @0";
    site.start(serve);
    site.run("cluster init --cluster @1").expect("a cluster");
    let early = nokv::cluster::Client::new(&[&site.addresses[1]], Default::default()).expect("a client");
    super::set(&early, &["a"], "1").expect("the port is open");

    let mut redis = site.redis();
    assert_eq!(redis.ask(SETS_PASSWORD), "+OK");
    let is_denied = |site: &Site| site.run("get a --cluster @1").is_err_and(|why| why.contains("SECRET"));
    assert!(is_denied(&site));
    wait_until("the early client is denied", || super::get(&early, "a").is_err());
    assert_eq!(redis.pipeline("GET a\nCONFIG SET requirepass \"\""), ["1", "+OK"]);

    site.stop();
    site.start(serve);
    assert!(site.redis().ask("GET a").starts_with("-NOAUTH") && is_denied(&site));
    assert_eq!(site.run("get a --cluster @1 --token-file n/SECRET").as_deref().map(str::trim), Ok("1"));
    site.run("get a --cluster @1 --token-file shared").expect_err("another secret");
    fs::remove_file(site.path("n/SECRET")).expect("the secret");
    assert!(is_denied(&site));

    site.stop();
    site.start(serve);
    assert_eq!(site.redis().ask("GET a"), "1");
    assert!(!is_denied(&site));

    // A secret that was given once holds from then on.
    for flags in [" --token-file shared", ""] {
        site.stop();
        site.start(&format!("{serve}{flags}"));
        assert!(site.redis().ask("GET a").starts_with("-NOAUTH") && is_denied(&site));
        site.run("get a --cluster @1 --token-file shared").expect("the secret");
    }
}

#[test]
fn a_node_with_others_and_no_shared_secret_refuses_a_password() {
    let mut site = Site::new("127.0.72.3");
    let gateway = "--redis-addr @0 --redis-password-file password";
    let refused = site.run(&format!("serve --workdir n1 --addr @1 --join @2 {gateway}")).expect_err("open");
    assert!(refused.contains("the same --token-file") && !site.path("n1").exists(), "{refused}");

    site.write("users.acl", "user app on >app ~* +@all");
    site.write("users.toml", &format!("[redis]\naclfile = {:?}", site.path("users.acl")));
    site.start("serve --workdir n2 --addr @2 --join @1,@2");
    site.start("serve --workdir n1 --addr @1 --join @1,@2");
    site.run("cluster init --cluster @1,@2").expect("a cluster");
    site.run("set a 1 --cluster @1").expect("a write");
    site.processes.pop().expect("a node").terminate();

    // Only its directory knows of the other node now.
    let refused = site.run(&format!("serve --workdir n1 {gateway}")).expect_err("open");
    assert!(refused.contains("the same --token-file"), "{refused}");
    site.start("serve --workdir n1 --redis-addr @0 --config users.toml");
    let mut redis = site.redis();
    assert_eq!(redis.ask("GET a"), "1");
    site.write("users.acl", "user default off");
    for command in [SETS_PASSWORD, "ACL SETUSER default off", "ACL SETUSER default -@all", "ACL LOAD"] {
        let reply = redis.ask(command);
        assert!(reply.contains("the same --token-file"), "{command}: {reply}");
    }
    assert_eq!(site.redis().ask("GET a"), "1");
    site.processes.pop().expect("a node").terminate();

    site.start(&format!("serve --workdir n1 {gateway} --insecure"));
    assert_eq!(site.redis().pipeline("AUTH secret\nGET a"), ["+OK", "1"]);
    assert!(site.run("get a --cluster @1").is_ok() && !site.path("n1/SECRET").exists());
}

#[test]
fn nodes_with_passwords_that_learn_of_each_other_at_init_say_that_their_ports_are_open() {
    let mut site = Site::new("127.0.72.6");
    site.start("serve --workdir n1 --addr @1 --redis-addr @0 --redis-password-file password");
    site.start("serve --workdir n2 --addr @2 --redis-addr @3 --redis-password-file password");
    site.run("cluster init --cluster @1,@2").expect("a cluster");
    wait_until("both nodes report it", || site.log().matches("condition=\"open_port\"").count() == 2);
    wait_until("the status fails", || site.run("cluster status --cluster @1").is_err());
    assert!(!site.path("n1/SECRET").exists() && !site.path("n2/SECRET").exists());
}

#[test]
fn a_restored_password_closes_the_native_port_of_an_idle_gateway() {
    let mut site = Site::new("127.0.72.7");
    site.start("serve --workdir old --addr @1 --redis-addr @0");
    site.run("cluster init --cluster @1").expect("a cluster");
    assert_eq!(site.redis().pipeline(&format!("SET a 1\n{SETS_PASSWORD}")), ["+OK", "+OK"]);
    site.run("cluster backup copy --cluster @1 --token-file old/SECRET").expect("a backup");

    site.start("cluster --workdir local --nodes 1 --redis-addr @2");
    wait_until("the new cluster runs", || site.run("cluster status --workdir local").is_ok());
    site.run("cluster restore copy --workdir local").expect("a restore");
    let address = nokv::cluster::local::read_nodes(&site.path("local"))[0]["addr"].take();
    let get = format!("get a --cluster {}", address.as_str().expect("an address"));
    wait_until("its port closes", || site.run(&get).is_err_and(|why| why.contains("SECRET")));
    assert_eq!(site.run(&format!("{get} --token-file local/SECRET")).as_deref(), Ok("1\n"));
}

#[test]
fn users_and_a_shared_ca_never_hold_together() {
    let mut site = Site::new("127.0.72.4");
    let serve = format!("serve --workdir n --addr @1 {NODE_TLS} --redis-addr @0 --redis-tls");
    let refused = site.run(&format!("{serve} --redis-password-file password")).expect_err("one CA");
    assert!(refused.contains("tls-ca-cert-file") && !site.path("n").exists(), "{refused}");

    let read = |site: &Site, name: &str| fs::read_to_string(site.path(name)).expect("a CA");
    let (own, of_cluster) = (read(&site, "certs/redis-ca.pem"), read(&site, "certs/ca.pem"));
    site.write("certs/redis-ca.pem", &format!("{own}{of_cluster}"));
    site.start(&format!("{serve} --config own-ca.toml"));
    site.run(&format!("cluster init --cluster @1 {NODE_TLS}")).expect("a cluster");
    let status = || site.run(&format!("cluster status --cluster @1 {NODE_TLS}"));
    wait_until("the status warns", || status().is_ok_and(|text| text.contains("also has full access")));
    let set_password = |site: &Site| site.talk_tls(&site.addresses[0], SETS_PASSWORD);
    assert!(set_password(&site).contains("would restrict nobody"));

    site.write("certs/redis-ca.pem", &own);
    wait_until("the CAs differ", || set_password(&site).starts_with("+OK"));
    site.write("certs/ca.pem", &format!("{of_cluster}{own}"));
    wait_until("the file is refused", || site.log().contains("would restrict nobody"));
    site.run(&format!("get a --cluster @1 {APP_TLS}")).expect_err("a certificate of an application");
}

#[test]
fn the_gateway_of_a_node_with_tls_asks_for_a_password() {
    let mut site = Site::new("127.0.72.5");
    let node = format!("serve --workdir n --addr @1 {NODE_TLS}");
    site.start(&node);
    site.run(&format!("cluster init --cluster @1 {NODE_TLS}")).expect("a cluster");
    site.stop();

    // Its cluster may have a password, so it starts.
    let serve = format!("{node} --redis-addr @0");
    site.start(&serve);
    wait_until("it warns", || site.log().contains("refuses all data"));
    let replies = site.redis().pipeline("PING\nAUTH default any\nRESET\nGET a");
    assert_eq!(replies[0], "+PONG");
    assert!(
        replies[1].starts_with("-WRONGPASS") && replies[3].contains("asks for a password"),
        "{replies:?}"
    );

    site.stop();
    site.start(&format!("{serve} --insecure"));
    assert_eq!(site.redis().ask("SET a 1"), "+OK");
}

#[test]
fn a_port_that_would_refuse_everybody_stops_the_start() {
    let mut site = Site::new("127.0.72.21");
    for line in [
        "redis --workdir db --addr @0 --tls-port #1 REDIS_TLS",
        "serve --workdir db --addr @1 --token-file shared --redis-addr @0",
    ] {
        let refused = site.run(&with_tls(line)).expect_err("a closed port");
        assert!(refused.contains(&site.expand("port #0 refuses all data")), "{refused}");
        assert!(!site.path("db").exists());
    }

    site.start(&with_tls("redis --config redis.conf --workdir open --addr @0 --tls-port #1 REDIS_TLS"));
    let replies = site.redis().pipeline("AUTH secret\nCONFIG SET requirepass \"\"\nGET a");
    assert!(replies[1].contains("after this change, port") && !replies[2].starts_with('-'), "{replies:?}");
    site.stop();

    site.write("n.toml", &site.expand("redis_addr = \"@0\"\n[redis]\nport = #2"));
    let refused = site.run("serve --workdir db --addr @1 --config n.toml").expect_err("two ports");
    assert!(refused.contains("line 1") && refused.contains("line 3"), "{refused}");
}

#[test]
fn a_separate_gateway_takes_a_password_only_if_its_nodes_are_closed_or_meant_to_be_open() {
    const GATEWAY: &str = "redis --cluster @1 --addr @0";
    let mut site = Site::new("127.0.72.22");
    site.start("serve --workdir n --addr @1");
    site.run("cluster init --cluster @1").expect("a cluster");
    let refused = site.run(&format!("{GATEWAY} --config redis.conf")).expect_err("an open node");
    assert!(refused.contains("the same --token-file"), "{refused}");
    site.start(GATEWAY);
    assert!(site.redis().ask(SETS_PASSWORD).contains("the same --token-file"));

    for (of_node, of_gateway) in [(" --insecure", ""), ("", " --insecure")] {
        site.stop();
        site.start(&format!("serve --workdir n --addr @1{of_node}"));
        site.start(&format!("{GATEWAY} --config redis.conf{of_gateway}"));
        assert_eq!(site.redis().pipeline("AUTH secret\nSET a 1"), ["+OK", "+OK"]);
    }
}

#[test]
fn a_password_does_not_end_a_running_backup() {
    let mut site = Site::new("127.0.72.23");
    site.start("serve --workdir n --addr @1 --redis-addr @0");
    site.run("cluster init --cluster @1").expect("a cluster");
    site.start("cluster backup backups --follow --cluster @1");
    let client = nokv_client::Client::new(&site.addresses[1..2], Default::default()).expect("a client");
    until("the backup reports", || client.wait(client.cluster().overview()).ok()?.backup_age_ms);

    assert!(site.redis().ask(SETS_PASSWORD).contains("would end the running"));
    assert!(!site.path("n/SECRET").exists());
    site.processes.pop().expect("the backup").terminate();
    assert_eq!(site.redis().ask(SETS_PASSWORD), "+OK");
}
