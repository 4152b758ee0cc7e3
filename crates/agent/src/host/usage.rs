//! Reads resource usage of processes and the machine from `/proc`. Unreadable values count as zero.

mod memory_limits;
mod sampler;

use std::fs::read_to_string;

use temps_core::history::Usage;

use super::proc::{self, Stat};

pub use sampler::run_sampler;

/// A clock tick is 10 ms on every supported Linux platform.
const TICK_MS: u64 = 10;
/// `/proc/diskstats` always uses 512-byte sectors, regardless of the device.
const SECTORS_PER_KIB: u64 = 2;
/// Name prefixes of block devices to skip: optical drives, and devices backed by other disks or by memory.
const IGNORED_DISK_PREFIXES: [&str; 6] = ["loop", "ram", "zram", "dm-", "md", "sr"];
/// Name prefixes of network interfaces that are internal to the machine.
const INTERNAL_INTERFACE_PREFIXES: [&str; 5] = ["lo", "docker", "br-", "veth", "virbr"];

/// Returns the cumulative resource usage of all descendants of `pid`, including their exited children.
/// `processes` lists all processes on the machine.
pub(crate) fn descendant_usage(processes: &[Stat], pid: i32) -> Usage {
    let mut total = Usage::default();
    for Stat { process, cpu_ticks, .. } in proc::descendants_in(processes, pid) {
        let pid = process.pid;
        let status = read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let io_stats = read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        total.add(Usage {
            cpu_ms: cpu_ticks * TICK_MS,
            read_kib: parse_named_value(&io_stats, "read_bytes:") / 1_024,
            written_kib: parse_named_value(&io_stats, "write_bytes:") / 1_024,
            memory_kib: parse_named_value(&status, "VmRSS:"),
            ..Usage::default()
        });
    }
    total
}

/// Returns the machine's cumulative resource usage since boot.
#[must_use]
pub fn machine_usage() -> Usage {
    let read_file = |path: &str| read_to_string(path).unwrap_or_default();
    let meminfo = read_file("/proc/meminfo");
    let (read_kib, written_kib) = parse_disk_kib(&read_file("/proc/diskstats"));
    let (received_kib, sent_kib) = parse_network_kib(&read_file("/proc/net/dev"));
    Usage {
        cpu_ms: parse_cpu_ms(&read_file("/proc/stat")),
        read_kib,
        written_kib,
        received_kib,
        sent_kib,
        memory_kib: parse_named_value(&meminfo, "MemTotal:")
            .saturating_sub(parse_named_value(&meminfo, "MemAvailable:")),
    }
}

/// Returns the machine's total memory and the memory available without swapping, in bytes.
pub(crate) fn total_and_available_memory() -> Option<(u64, u64)> {
    let meminfo = read_to_string("/proc/meminfo").ok()?;
    let [total, available] =
        ["MemTotal:", "MemAvailable:"].map(|name| parse_named_value(&meminfo, name) * 1_024);
    (total > 0).then_some((total, available))
}

/// Returns how many processes the kernel has killed for lack of memory since boot, in any cgroup.
pub(crate) fn machine_oom_kills() -> u64 {
    parse_named_value(&read_to_string("/proc/vmstat").unwrap_or_default(), "oom_kill ")
}

/// Parses the number on the line that starts with `name`.
pub(super) fn parse_named_value(text: &str, name: &str) -> u64 {
    let value_text = text.lines().find_map(|line| line.strip_prefix(name));
    value_text.and_then(|rest| rest.split_ascii_whitespace().next()?.parse().ok()).unwrap_or_default()
}

fn parse_field(fields: &[&str], index: usize) -> u64 {
    fields.get(index).and_then(|field| field.parse().ok()).unwrap_or_default()
}

/// Returns busy CPU time in milliseconds: everything except idle and iowait. Guest time is included in user
/// and nice.
fn parse_cpu_ms(stat: &str) -> u64 {
    let line = stat.lines().next().and_then(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let fields: Vec<_> = line.split_ascii_whitespace().collect();
    [0, 1, 2, 5, 6, 7].map(|index| parse_field(&fields, index)).iter().sum::<u64>() * TICK_MS
}

fn parse_disk_kib(stats: &str) -> (u64, u64) {
    let rows: Vec<Vec<_>> = stats.lines().map(|line| line.split_ascii_whitespace().collect()).collect();
    let device_name =
        |fields: &[&str]| fields.get(2).map_or(String::new(), |device_name| (*device_name).to_owned());
    // A partition's name starts with its disk's name. The disk's counters already include the partition.
    let is_partition = |device: &str| {
        let disks = rows.iter().map(|fields| device_name(fields));
        disks.filter(|disk| !disk.is_empty() && disk != device).any(|disk| {
            let partition_suffix =
                device.strip_prefix(&disk).map(|partition_suffix| partition_suffix.trim_start_matches('p'));
            partition_suffix.is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit()))
        })
    };
    let is_physical_disk = |fields: &&Vec<&str>| {
        let name = device_name(fields);
        !name.is_empty()
            && !IGNORED_DISK_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            && !is_partition(&name)
    };
    rows.iter().filter(is_physical_disk).fold((0, 0), |(read_kib, written_kib), fields| {
        (
            read_kib + parse_field(fields, 5) / SECTORS_PER_KIB,
            written_kib + parse_field(fields, 9) / SECTORS_PER_KIB,
        )
    })
}

fn parse_network_kib(stats: &str) -> (u64, u64) {
    let external_interfaces = stats.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| {
        let name = name.trim();
        !INTERNAL_INTERFACE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    });
    external_interfaces.fold((0, 0), |(received_kib, sent_kib), (_, counters)| {
        let fields: Vec<_> = counters.split_ascii_whitespace().collect();
        (received_kib + parse_field(&fields, 0) / 1_024, sent_kib + parse_field(&fields, 8) / 1_024)
    })
}

#[cfg(test)]
mod tests {
    use super::{
        descendant_usage, machine_usage, parse_cpu_ms, parse_disk_kib, parse_named_value, parse_network_kib,
    };

    #[test]
    fn parses_proc_statistics() {
        assert_eq!(parse_cpu_ms("cpu  100 5 50 9000 70 1 2 3 40 0\ncpu0 1 1 1 1"), 1_610);
        assert_eq!(parse_named_value("VmPeak:\t  9 kB\nVmRSS:\t  84 kB\n", "VmRSS:"), 84);
        let stats = "\
   8       0 sda 10 0 2048 5 20 0 4096 9 0 0 0
   8       1 sda1 10 0 2048 5 20 0 4096 9 0 0 0
 259       0 nvme0n1 1 0 20 5 2 0 40 9 0 0 0
 259       1 nvme0n1p1 1 0 20 5 2 0 40 9 0 0 0
 253       0 dm-0 10 0 2048 5 20 0 4096 9 0 0 0
   7       0 loop0 10 0 2048 5 20 0 4096 9 0 0 0";
        assert_eq!(parse_disk_kib(stats), (1_034, 2_068), "each disk is counted once");
        let stats = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets
    lo: 999999 1 0 0 0 0 0 0 999999 1
  eth0:  20480 1 0 0 0 0 0 0  10240 1
veth12:  20480 1 0 0 0 0 0 0  10240 1";
        assert_eq!(parse_network_kib(stats), (20, 10));
        assert_eq!((parse_cpu_ms(""), parse_disk_kib("x"), parse_network_kib("y")), (0, (0, 0), (0, 0)));
    }

    #[test]
    fn reports_nonzero_usage_for_this_machine() {
        let usage = machine_usage();
        assert!(usage.cpu_ms > 0 && usage.memory_kib > 0, "{usage:?}");
        let pid = i32::try_from(std::process::id()).unwrap();
        let parent = crate::host::proc::read_stat(pid).unwrap().parent_pid;
        assert!(descendant_usage(&crate::host::proc::all_processes(), parent).memory_kib > 0);
    }
}
