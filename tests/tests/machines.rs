//! Tests the simulated machines that container clusters run on: networking, engine and container lifecycle,
//! and cleanup.

use std::fs;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::{Context, Result};
use temps_tests::machine::{Disk, Engine, Machine, Switch, UnmanagedContainer, capture_stdout, leftovers};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq, faults, paths, wait};

/// Timeout for any step, with slack for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the sample application on `engine` and returns the container ID.
fn start_sample(engine: &Engine, dir: &Path, name: &str, variables: &[(&str, &str)]) -> Result<String> {
    let context = App::sample("v1")?.write(dir, Backend::Docker)?;
    let image = engine.build("hello:v1", &context)?;
    let spec = UnmanagedContainer { name, image: &image, variables, ..UnmanagedContainer::default() };
    let id = engine.create(&spec)?;
    engine.start_container(&id)?;
    Ok(id)
}

fn is_running(engine: &Engine, id: &str) -> bool {
    engine.containers().is_ok_and(|containers| {
        containers.iter().any(|container| container.id == id && container.is_running())
    })
}

#[test]
#[ignore = "needs Docker"]
fn containers_survive_engine_restart_but_not_machine_teardown() -> Result {
    Backend::Docker.check_supported()?;
    let dir = tempfile::tempdir()?;
    let switch = Switch::new()?;
    let mut machine = Machine::start(&switch, &dir.path().join("one"))?;
    let app_log = LogCollector::open(switch.address().into())?;
    let id = start_sample(&machine.engine, dir.path(), "app", &[("LOG_TO", &app_log.address())])?;
    wait::until("the application to start listening", TIMEOUT, || app_log.count_matching("listening") == 1)?;
    let pid = machine.engine.find_process(&id, "hello")?;
    check!(machine.engine.pids().contains(&pid), "{pid} is not among the processes of its engine");

    machine.engine.stop()?;
    check!(faults::is_running(pid), "the application exited with its engine");
    check!(machine.engine.pids().contains(&pid), "the process is not listed while the engine is down");
    machine.engine.start()?;
    machine.engine.kill()?;
    machine.engine.start()?;
    check!(is_running(&machine.engine, &id), "{}", machine.engine.describe_state(&id));
    check_eq!(machine.engine.find_process(&id, "hello")?, pid, "the application's process");

    let (socket, namespace) = (machine.engine.socket(), machine.namespace().to_owned());
    machine.engine.kill()?;
    machine.destroy()?;
    check!(!faults::is_running(pid), "the application outlived its machine");
    check!(!socket.exists(), "the engine's files were left behind");
    check!(!Path::new("/var/run/netns").join(namespace).exists(), "the namespace was left behind");
    check_eq!(faults::processes_using(dir.path()), Vec::new(), "processes");
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    check!(!mounts.contains(&*dir.path().to_string_lossy()), "something is still mounted");
    Ok(())
}

/// Returns whether `machine` can open a TCP connection to `address`.
fn can_connect(machine: &Machine, address: SocketAddr) -> Result<bool> {
    let (ip, port) = (address.ip(), address.port());
    let script = format!("exec 3<>/dev/tcp/{ip}/{port}");
    let output = machine.command("timeout").args(["2", "bash", "-c", &script]).output().context("timeout")?;
    Ok(output.status.success())
}

#[test]
#[ignore = "needs Docker"]
fn machines_connect_unless_unplugged_or_partitioned() -> Result {
    Backend::Docker.check_supported()?;
    let dir = tempfile::tempdir()?;
    let switch = Switch::new()?;
    let machine_a = Machine::start(&switch, &dir.path().join("one"))?;
    let machine_b = Machine::start(&switch, &dir.path().join("two"))?;
    let app_log = LogCollector::open(switch.address().into())?;
    let host_address: SocketAddr = app_log.address().parse()?;
    let mut server_process = machine_a
        .command(paths::hello_binary()?)
        .env("PORT", "9000")
        .stderr(std::process::Stdio::null())
        .spawn()?;
    let address_a = SocketAddr::from((IpAddr::from(machine_a.address()), 9_000));
    let result = (|| {
        wait::until("a connection to the other machine", TIMEOUT, || {
            can_connect(&machine_b, address_a).unwrap_or(false)
        })?;
        check!(can_connect(&machine_b, host_address)?, "the host is unreachable");
        machine_a.netns.set_link_down()?;
        check!(!can_connect(&machine_b, address_a)?, "the unplugged machine is still reachable");
        check!(!can_connect(&machine_a, host_address)?, "the unplugged machine still reaches the host");
        check!(can_connect(&machine_b, host_address)?, "the other machine is cut off, too");
        machine_a.netns.set_link_up()?;
        wait::until("connectivity to return", TIMEOUT, || {
            can_connect(&machine_b, address_a).unwrap_or(false)
        })?;
        machine_a.netns.partition_from(&[machine_b.address()])?;
        check!(!can_connect(&machine_b, address_a)?, "the partitioned machine is still reachable");
        check!(TcpStream::connect(address_a).is_ok(), "a partition between machines also cut off the host");
        machine_a.netns.rejoin(&[machine_b.address()])?;
        check!(can_connect(&machine_b, address_a)?, "the machine is unreachable after the partition healed");
        Ok(())
    })();
    server_process.kill()?;
    server_process.wait()?;
    result
}

/// Creates a disk for the directory `name` in `parent`.
fn create_disk(parent: &Path, name: &str) -> Result<Disk> {
    Disk::create(parent.join(name).with_extension("img"), 64 << 20, vec![parent.join(name)])
}

#[test]
#[ignore = "needs root"]
fn disk_loses_only_unsynced_writes_with_its_power() -> Result {
    Disk::check_supported()?;
    let dir = leftovers::create_temp_dir()?;
    let mut disk = create_disk(dir.path(), "data")?;
    let [unsynced, synced] = ["unsynced", "synced"].map(|name| dir.path().join("data").join(name));
    fs::write(&unsynced, "lost")?;
    fs::write(&synced, "kept")?;
    fs::File::open(&synced)?.sync_all()?;
    fs::OpenOptions::new().write(true).open(&synced)?.write_all(b"overwritten")?;
    disk.cut_power()?;
    disk.unmount()?;
    disk.mount()?;
    check_eq!([fs::read_to_string(unsynced)?, fs::read_to_string(synced)?], ["", "kept"], "the files");
    disk.unmount()?;
    disk.await_release()
}

#[test]
#[ignore = "needs root"]
fn disk_never_stops_another_file_system() -> Result {
    Disk::check_supported()?;
    let dir = leftovers::create_temp_dir()?;
    let (disk, _other_disk) = (create_disk(dir.path(), "one")?, create_disk(dir.path(), "other")?);
    let mut mount = std::process::Command::new("mount");
    mount.current_dir(&dir).args(["--bind", "other", "one.mount"]);
    capture_stdout(mount, "mount")?;
    let result = disk.cut_power();
    check!(format!("{result:?}").contains("is not on the loop device"), "{result:?}");
    Ok(fs::File::create(dir.path().join("other/file"))?.sync_all()?)
}

#[test]
#[ignore = "needs root"]
fn disk_of_a_killed_run_is_released_by_the_next() -> Result {
    Disk::check_supported()?;
    let (killed, running) = (leftovers::create_temp_dir()?, leftovers::create_temp_dir()?);
    let _disks = [create_disk(killed.path(), "data")?, create_disk(running.path(), "data")?];
    // An earlier process with the same PID, but another start time.
    fs::write(killed.path().join("owner"), format!("{} 0", std::process::id()))?;
    leftovers::clean_up_now();
    let has_loop_device = |dir: &Path| {
        let devices = capture_stdout(std::process::Command::new("losetup"), "losetup");
        devices.is_ok_and(|devices| devices.contains(&*dir.to_string_lossy()))
    };
    wait::until("the disk to be removed", TIMEOUT, || {
        !killed.path().exists() && !has_loop_device(killed.path())
    })?;
    check!(has_loop_device(running.path()), "the disk of a running test was removed");
    Ok(())
}
