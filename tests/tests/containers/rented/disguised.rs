//! Simulates an engine that cannot be installed here. A relay makes the real one report SELinux, and offer no sessions.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, io, thread};

use temps_tests::app::App;
use temps_tests::check;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;

use super::{await_advice, restart_server};

/// Pairs of texts. Wherever the first occurs in the stream, the relay overwrites it with the second.
const DISGUISES: [(&str, &str); 2] = [("name=seccomp,", r#"name=selinux",""#), ("/session HTTP", "/missing")];

#[test]
#[ignore = "needs Docker"]
fn rented_server_names_selinux_and_missing_build_sessions() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 1, "15s")?;
    let (socket, config) = (cluster.engine(0)?.socket(), cluster.nodes[0].config_path());
    let listener = UnixListener::bind(socket.with_file_name("relay.sock"))?;
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, engine) = (listener.accept()?.0, UnixStream::connect(&socket)?);
            for (from, to) in [(client.try_clone()?, engine.try_clone()?), (engine, client)] {
                thread::spawn(move || relay(from, to));
            }
        }
    });
    fs::write(&config, fs::read_to_string(&config)?.replace("docker.sock", "relay.sock"))?;
    restart_server(&mut cluster)?;
    await_advice(&cluster, "remove `selinux-enabled`")?;
    let (output, deployment) = cluster.deploy(&App::quick("v1")?)?;
    check!(output.code != 0 && deployment.timeline().contains("pass `POST /session`"), "{output:#?}");
    cluster.close()
}

fn relay(mut from: UnixStream, mut to: UnixStream) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let bytes = &mut buffer[..length];
        for (text, disguise) in DISGUISES {
            if let Some(start) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
                (&mut bytes[start..]).write_all(disguise.as_bytes())?;
            }
        }
        to.write_all(bytes)?;
    }
    to.shutdown(Shutdown::Write)
}
